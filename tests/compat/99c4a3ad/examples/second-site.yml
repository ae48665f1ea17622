# A member at a second site, as in docs/sites.md.
scope: main
name: d1
raft:
  members: [n1=10.0.0.1, n2=10.0.0.2, n3=10.0.0.3, d1=10.1.0.1]
  password: tG7kq2Zr9xWb4Nc8Lm3Vd6Hs1Jf5Yp0A
  data_dir: /var/lib/howdah/raft
tags: { site: dr, zone: a }
proxy: { read_write: "*:5000", read_only: "*:5001", read_affinity: false, allowlist: [10.0.0.0/8] }
postgresql:
  data_dir: /var/lib/howdah/data
  bin_dir: /usr/lib/postgresql/{major}/bin
notifications: { url: "https://alerts.example.org/howdah", level: error }
