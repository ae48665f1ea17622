# Creates a cluster on Debian machines, and keeps its settings, roles and databases as they are written here. A second run changes nothing.
#
# The inventory has a group `postgres`, whose hosts have the names of the members, and their addresses in `ansible_host`. Keep
# `raft_password` and `app_password` in Ansible Vault. The members derive their certificates from `raft_password`, so it must be long
# and random. `cluster` has the keys of `howdah apply`.
- hosts: postgres
  become: true
  any_errors_fatal: true
  vars:
    package: postgresql-howdah.deb
    member:
      scope: main
      name: "{{ inventory_hostname }}"
      raft:
        members: "{{ groups.postgres | zip(groups.postgres | map('extract', hostvars, 'ansible_host')) | map('join', '=') | list }}"
        password: "{{ raft_password }}"
        data_dir: /var/lib/howdah/raft
      postgresql: { data_dir: /var/lib/howdah/data, listen: "*:5432" }
      proxy: { read_write: "*:5000", read_only: "*:5001" }
    cluster:
      settings:
        postgresql:
          parameters: { max_connections: 200 }
          pg_hba: [local all all peer, hostssl all all all scram-sha-256]
      roles: { app: { password: "{{ app_password }}" } }
      databases: { app: { owner: app } }
  tasks:
    - name: Keep Debian from creating a cluster of its own
      ansible.builtin.lineinfile:
        { path: /etc/postgresql-common/createcluster.d/howdah.conf, line: create_main_cluster = false, create: true, mode: "0644" }
    - name: Install PostgreSQL
      ansible.builtin.apt: { name: postgresql }
    - name: Copy Howdah's package
      ansible.builtin.copy: { src: "{{ package }}", dest: /var/cache/howdah.deb, mode: "0644" }
    - name: Install Howdah
      ansible.builtin.apt: { deb: /var/cache/howdah.deb }
    - name: Create the directory for its configuration
      ansible.builtin.file: { path: /etc/howdah, state: directory, mode: "0755" }
    - name: Configure the member
      ansible.builtin.copy: { content: "{{ member | to_nice_yaml }}", dest: /etc/howdah/howdah.yml, group: postgres, mode: "0640" }
      diff: false
    - name: Start it
      ansible.builtin.service: { name: howdah, state: started, enabled: true }
    - name: Wait until it is ready
      ansible.builtin.command: howdah ready --wait 600
      changed_when: false
    - name: Apply settings, roles and databases
      ansible.builtin.command: { cmd: howdah apply - --yes -o json, stdin: "{{ cluster | to_nice_yaml }}" }
      run_once: true
      no_log: true
      register: applied
      changed_when: applied.rc == 0 and (applied.stdout | from_json).changed
