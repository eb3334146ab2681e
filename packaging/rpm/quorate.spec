# `cargo xtask package` lays out the files, and defines the macros that begin with quorate_.

# The program is stripped already, and may be for another architecture than the builder's tools.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w12.zstdio
%global _binary_filedigest_algorithm 8

Name: quorate
Version: %{quorate_version}
Release: 1
Summary: High availability for PostgreSQL in one program
License: Apache-2.0
Packager: %{quorate_maintainer}
# Not PostgreSQL: dnf would choose Red Hat 9's default, version 13, which is too old.
Recommends: ca-certificates

%description
Quorate gives ordinary PostgreSQL servers automatic failover with embedded
consensus, a gateway with connection pooling, read replicas and backups.

Every node but a witness needs PostgreSQL's server, version 15 to 19.
Installing this package starts nothing, and removing it keeps all data.

%install
mkdir -p '%{buildroot}'
cp -a '%{quorate_tree}/.' '%{buildroot}'

# The scripts are the Debian package's, with dpkg's arguments in place of RPM's count.
%post
set -- configure
%include %{quorate_scripts}/postinst

%preun
[ "$1" = 0 ] || exit 0
set -- remove
%include %{quorate_scripts}/prerm

%postun
[ "$1" = 0 ] || exit 0
rm -f /etc/systemd/system/multi-user.target.wants/quorate.service
set -- remove
%include %{quorate_scripts}/postrm

%files
%defattr(-, root, root, -)
%config(noreplace) /etc/needrestart/conf.d/quorate.conf
/usr/bin/quorate
/usr/lib/systemd/system/quorate.service
/usr/share/bash-completion/completions/quorate
/usr/share/fish/vendor_completions.d/quorate.fish
/usr/share/zsh/site-functions/_quorate
%doc /usr/share/man/man1/quorate*.1.gz
%dir /usr/share/doc/quorate
%license /usr/share/doc/quorate/LICENSE
%license /usr/share/doc/quorate/copyright
%doc /usr/share/doc/quorate/*.md
%doc /usr/share/doc/quorate/changelog.gz
%doc /usr/share/doc/quorate/docs
%doc /usr/share/doc/quorate/examples
