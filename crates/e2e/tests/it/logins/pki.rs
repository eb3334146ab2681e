//! Certificates as people make them, with the program `openssl`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use quorate_e2e::Cluster;

/// Without extensions, OpenSSL before 3.2 writes version 1. Without `crlnumber`, so it does for lists.
const SCRIPT: &str = r#"
    set -e
    key() { openssl ecparam -genkey -name prime256v1 -out $1.key; chmod 600 $1.key; }
    root() { key $1; openssl req -x509 -new -key $1.key -subj /CN=$1 -days 9 -out $1.crt; }
    # issue NAME SUBJECT CA [EXTENSION]
    issue() {
        [ -f $1.key ] || key $1
        printf '%s\n' "$4" > extension
        openssl req -new -key $1.key -subj "$2" | openssl x509 -req -CA $3.crt -CAkey $3.key \
            -CAcreateserial -days 9 ${4:+-extfile extension} -out $1.crt
        [ $3 = ca ] || [ $3 = strangers ] || cat $3.crt >> $1.crt
    }
    # list CA FILE OPTIONS REVOKED...
    list() {
        ca="openssl ca -config list.cnf -md sha256 -keyfile $1.key -cert $1.crt"; file=$2; options=$3
        printf '[ca]\ndefault_ca = it\n[it]\ndatabase = index\nunique_subject = no\n' > list.cnf
        : > index; shift 3
        for name; do $ca -revoke $name.crt; done
        $ca -gencrl $options >> $file
    }
    client=extendedKeyUsage=clientAuth authority=basicConstraints=critical,CA:true
    root ca; root strangers
    issue server /CN=server ca subjectAltName=IP:127.0.0.1
    issue middle /CN=middle ca $authority; issue broken /CN=broken ca $authority
    issue ann /O=shop/CN=ann ca $client
    openssl genrsa -traditional -out bob.key 2048; issue bob /CN=bob ca
    issue mail "/O=a,b/CN=ann@example.com" middle
    issue team /CN=team middle $client
    issue revoked /CN=ann ca $client
    issue orphan /CN=ann broken $client
    # Of all commands, only `ca` takes past dates in each version.
    printf '[ca]\ndefault_ca = it\n[it]\ndatabase = past\nserial = ca.srl\npolicy = names\n[names]\nCN = supplied\n' > past.cnf
    : > past; key expired; openssl req -new -key expired.key -subj /CN=bob -out expired.csr
    openssl ca -batch -notext -config past.cnf -md sha256 -keyfile ca.key -cert ca.crt \
        -outdir . -startdate 200101000000Z -enddate 200102000000Z -in expired.csr -out expired.crt
    issue foreign /CN=ann strangers
    issue forged /CN=ann bob
    issue serving /CN=ann ca extendedKeyUsage=serverAuth
    list ca partial.crl "-crldays 9" revoked broken; cp partial.crl all.crl
    list middle all.crl "-crldays 9"; list broken all.crl "-crldays 9"
    list ca old.crl "-crl_lastupdate 200101000000Z -crl_nextupdate 200102000000Z"
    openssl pkcs8 -topk8 -in bob.key -passout pass:secret -out locked.key
    chmod 644 *.crt *.crl; cp server.key postgres.key
    [ $(id -u) != 0 ] || chown postgres postgres.key
"#;

/// The clients' certificates. Only the first four are valid with all revocation lists.
pub(super) const CLIENTS: [&str; 10] =
    ["ann", "bob", "mail", "team", "revoked", "orphan", "expired", "foreign", "forged", "serving"];

/// A directory with the files of [`SCRIPT`].
pub(super) struct Pki(PathBuf);

impl Pki {
    pub(super) fn create(cluster: &Cluster) -> Result<Self> {
        let dir = cluster.dir().join("pki");
        std::fs::create_dir(&dir)?;
        std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        let (is_made, said) =
            super::outcome(Command::new("sh").args(["-c", SCRIPT]).current_dir(&dir))?;
        ensure!(is_made, "openssl: {said}");
        Ok(Self(dir))
    }

    pub(super) fn at(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    pub(super) fn text(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.at(name))?)
    }

    /// The options of libpq for a client's certificate.
    pub(super) fn of_client(&self, name: &str) -> String {
        format!("sslcert={0}.crt sslkey={0}.key", self.at(name))
    }
}
