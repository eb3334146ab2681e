# Makes the certificates of tests.rs in the current directory.
set -eu

# issue NAME ISSUER COMMON_NAME [EXTENSION...]. NAME.chain also has the issuers' certificates.
# Without extensions, OpenSSL before 3.2 writes version 1.
issue() {
  name=$1 issuer=$2 subject="/O=${as:-$1}/CN=$3"
  shift 3
  printf '%s\n' "$@" > extensions
  [ $# = 0 ] || set -- -extfile extensions
  if [ "$issuer" = self ]; then
    set -- "$@" -signkey "$name.key"
  else
    set -- "$@" -CA "$issuer.crt" -CAkey "$issuer.key" -CAcreateserial
  fi
  openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj "$subject" \
    -keyout "$name.key" -out request
  openssl x509 -req -in request -days "${days:-2}" -out "$name.crt" "$@"
  cat "$name.crt" "$issuer.chain" > "$name.chain"
}

: > self.chain
ca=basicConstraints=critical,CA:TRUE
san=subjectAltName=DNS:db.test

issue ca self ca $ca
(days=0; issue expired ca db.test $san; issue expired-ca self db.test $ca)
issue usual ca common.test "$san,DNS:*.wild.test,DNS:a*.part.test,IP:127.0.0.1,IP:::1"
issue v1 ca db.test
issue address-cn ca 127.0.0.1 $san
issue address-san ca db.test subjectAltName=IP:127.0.0.2
issue client ca db.test extendedKeyUsage=clientAuth
issue signer ca db.test keyUsage=cRLSign
issue critical ca db.test 1.2.3.4=critical,ASN1:NULL
issue middle ca db.test $ca,pathlen:0
issue deep middle deep $ca
issue no-signer ca no-signer $ca keyUsage=digitalSignature
issue self-leaf self db.test basicConstraints=CA:FALSE
issue self-bare self db.test $san
issue self-v1 self db.test
issue limited ca limited $ca 'nameConstraints=critical,permitted;DNS:db.test'
issue beyond limited other.test subjectAltName=DNS:other.test
issue beyond-cn limited other.test subjectAltName=IP:127.0.0.2
(as=ca; issue forger self ca $ca)
for by in expired-ca usual v1 middle deep no-signer self-leaf self-bare limited forger; do
  issue "by-$by" "$by" db.test $san
done
cp by-forger.crt by-forger.chain
cp usual.chain thief.chain
cp v1.key thief.key

# As in PostgreSQL's manual.
openssl req -new -x509 -nodes -text -subj /CN=db.test -keyout manual.key -out manual.crt
cp manual.crt manual.chain

# Lets the certificates of 0 days expire.
sleep 1
