# tools/dist defines the macros, and has staged the files.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

Name: postgresql-howdah
Version: %{howdah_version}
Release: %{revision}
Summary: High availability for PostgreSQL
License: Apache-2.0
Group: Applications/Databases
Recommends: pgbackrest >= 2.55
Suggests: postgresql-server

%description
Howdah runs beside each PostgreSQL server. The members elect a leader,
replicate from it, promote a standby if it fails, and forward clients to the
primary. No external store and no load balancer is needed.

%install
cp -a "%{staged}" "%{buildroot}/usr"
install -D -m 0644 -t "%{buildroot}/usr/share/licenses/%{name}" "%{checkout}/LICENSE"

%post
# Nothing is started or restarted, because automatic updates can reach all members at once.
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl disable --now howdah.service || :
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi

%files
/usr/bin/howdah
/usr/lib/systemd/system/howdah.service
/usr/share/bash-completion/completions/howdah
/usr/share/fish/vendor_completions.d/howdah.fish
/usr/share/zsh/site-functions/_howdah
%doc /usr/share/man/man1/howdah*
%doc /usr/share/doc/%{name}
%license /usr/share/licenses/%{name}

%changelog
* %{changed} %{packager} - %{version}-%{release}
- See docs/releases.md.
