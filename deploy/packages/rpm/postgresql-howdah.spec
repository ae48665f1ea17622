# tools/dist defines the macros, and has staged the files.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: postgresql-howdah
Version: %{howdah_version}
Release: %{revision}
Summary: High availability for PostgreSQL
License: %{licenses}
%{?homepage:URL: %{homepage}}
Group: Applications/Databases
Requires(pre): shadow-utils
Recommends: pgbackrest >= 2.55
Suggests: postgresql-server

%description
Howdah runs beside each PostgreSQL server. The members elect a leader,
replicate from it, promote a standby if it fails, and forward clients to the
primary. No external store and no load balancer is needed.

%install
cp -a "%{staged}" "%{buildroot}/usr"
install -D -m 0644 -t "%{buildroot}/usr/share/licenses/%{name}" "%{checkout}/LICENSE"

%pre
# With the id and the home of the packages of PostgreSQL, which may be installed later, or never on a witness.
getent group postgres >/dev/null || groupadd -r -f -g 26 postgres
if ! getent passwd postgres >/dev/null; then
  uid="-u 26"
  if getent passwd 26 >/dev/null; then uid=; fi
  useradd -r -M -g postgres $uid -d /var/lib/pgsql -s /bin/bash -c "PostgreSQL Server" postgres
fi

%post
# Nothing is started or restarted, because automatic updates can reach all members at once.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl disable --now howdah.service howdah-proxy.service || :
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi

%files
/usr/bin/howdah
/usr/lib/systemd/system/howdah.service
/usr/lib/systemd/system/howdah-proxy.service
/usr/share/bash-completion/completions/howdah
/usr/share/fish/vendor_completions.d/howdah.fish
/usr/share/%{name}
/usr/share/zsh/site-functions/_howdah
%doc /usr/share/man/man1/howdah*
%doc /usr/share/doc/%{name}
%license /usr/share/licenses/%{name}

%changelog
* %{changed} %{packager} - %{version}-%{release}
- See docs/releases.md.
