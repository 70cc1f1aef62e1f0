package etcd

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// keyring is a directory in which OpenSSL makes NAME.pem and NAME.key, as operators do.
type keyring struct {
	t   *testing.T
	dir string
}

func (k keyring) openssl(line string) {
	command := exec.Command("openssl", strings.Fields(line)...)
	command.Dir = k.dir
	if output, err := command.CombinedOutput(); err != nil {
		k.t.Fatalf("openssl %s: %v: %s", line, err, output)
	}
}

func (k keyring) file(name string) string {
	return filepath.Join(k.dir, name)
}

func (k keyring) request(name, options string) {
	k.openssl("req -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=" + name + " -keyout " + name + ".key " + options)
}

func (k keyring) selfSign(name, options string) {
	k.request(name, "-x509 -out "+name+".pem "+options)
}

// sign makes a certificate of version 1 unless it gets extensions. OpenSSL does that until its version 3.2.
func (k keyring) sign(name, authority, days string, extensions ...string) {
	k.request(name, "-out request")
	options := ""
	if len(extensions) > 0 {
		check(os.WriteFile(k.file("extensions"), []byte(strings.Join(extensions, "\n")), 0o600))
		options = " -extfile extensions"
	}
	k.openssl("x509 -req -in request -days " + days + " -CA " + authority + ".pem -CAkey " + authority + ".key -out " + name + ".pem" + options)
}

// revoke replaces the list `revoked.crl` of an authority by one with these certificates.
func (k keyring) revoke(authority string, names ...string) {
	check(os.WriteFile(k.file("index"), nil, 0o600))
	settings := "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=1\n"
	check(os.WriteFile(k.file("ca.conf"), []byte(settings), 0o600))
	asAuthority := "ca -config ca.conf -cert " + authority + ".pem -keyfile " + authority + ".key "
	for _, name := range names {
		k.openssl(asAuthority + "-revoke " + name + ".pem")
	}
	k.openssl(asAuthority + "-gencrl -out revoked.crl")
}

// client returns the configuration of a caller who sends that certificate, whatever the server asks for.
func (k keyring) client(name string, version uint16) *tls.Config {
	own := must(tls.LoadX509KeyPair(k.file(name+".pem"), k.file(name+".key")))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(k.file("trusted.pem"))))
	choose := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &own, nil }
	return &tls.Config{RootCAs: roots, GetClientCertificate: choose, MinVersion: version, MaxVersion: version}
}

// start runs a member that has the certificate `own`, and trusts `authority`, towards both clients and peers.
func (k keyring) start(m *member, own, authority string, flags ...string) {
	check(os.Link(k.file(authority+".pem"), k.file("trusted.pem")))
	m.clientURL = strings.Replace(m.clientURL, "http", "https", 1)
	m.peerURL = strings.Replace(m.peerURL, "http", "https", 1)
	m.initialCluster = []string{m.entry()}
	for _, side := range []string{"--", "--peer-"} {
		flags = append(flags, side+"cert-file", k.file(own+".pem"), side+"key-file", k.file(own+".key"))
		flags = append(flags, side+"trusted-ca-file", k.file("trusted.pem"), side+"client-cert-auth")
	}
	m.spawn(flotillaBin, flags...)
	m.awaitLog("ready to serve client requests")
}

func (m *member) hostExtension() string {
	return "subjectAltName=IP:" + must(url.Parse(m.peerURL)).Hostname()
}

func admits(t *testing.T, address string, config *tls.Config) bool {
	status, _ := dial(t, address, config).page(http.MethodGet, "/version")
	return status == http.StatusOK
}

func TestClientsOfVersion1AreVerifiedAndKeptFromThePeerPort(t *testing.T) {
	begin(t)
	m := newMember(t)
	k := keyring{t, t.TempDir()}
	// This authority has the same name as the trusted one, and another key.
	k.selfSign("ca", "")
	k.sign("forged", "ca", "1")
	k.selfSign("ca", "")
	k.sign("member", "ca", "1", m.hostExtension())
	k.sign("plain", "ca", "1")
	k.sign("expired", "ca", "-1")
	k.sign("web", "ca", "1", "subjectAltName=DNS:web.example")
	k.start(m, "member", "ca", "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384")

	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		for name, want := range map[string]bool{"plain": true, "web": true, "forged": false, "expired": false} {
			expect(t, name, admits(t, m.clientURL, k.client(name, version)), want)
		}
		stolen := k.client("plain", version)
		must(stolen.GetClientCertificate(nil)).PrivateKey = must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
		expect(t, "a certificate without its key", admits(t, m.clientURL, stolen), false)
	}
	otherSuite := k.client("plain", tls.VersionTLS12)
	otherSuite.CipherSuites = []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}
	expect(t, "a suite that is not listed", admits(t, m.clientURL, otherSuite), false)
	for name, want := range map[string]bool{"member": true, "plain": false, "web": false} {
		expect(t, name+" at the peer port", admits(t, m.peerURL, k.client(name, tls.VersionTLS13)), want)
	}
}

func TestOneSelfSignedCertificateServesAllSidesInTLS13(t *testing.T) {
	begin(t)
	m := newMember(t)
	k := keyring{t, t.TempDir()}
	k.selfSign("own", "-addext "+m.hostExtension())
	k.selfSign("other", "-addext "+m.hostExtension())
	k.start(m, "own", "own", "--tls-min-version=TLS1.3")
	for _, address := range []string{m.clientURL, m.peerURL} {
		expect(t, "the trusted certificate", admits(t, address, k.client("own", tls.VersionTLS13)), true)
		expect(t, "another certificate", admits(t, address, k.client("other", tls.VersionTLS13)), false)
		expect(t, "TLS 1.2", admits(t, address, k.client("own", tls.VersionTLS12)), false)
	}
}

func TestAPinnedCertificateIssuesNoOthers(t *testing.T) {
	begin(t)
	m := newMember(t)
	k := keyring{t, t.TempDir()}
	k.selfSign("ca", "")
	k.sign("own", "ca", "1", m.hostExtension(), "basicConstraints=CA:FALSE")
	k.sign("version1", "own", "1")
	k.sign("version3", "own", "1", m.hostExtension())
	k.start(m, "own", "own")
	for name, want := range map[string]bool{"own": true, "version1": false, "version3": false} {
		expect(t, name, admits(t, m.clientURL, k.client(name, tls.VersionTLS13)), want)
	}
}

func TestRevokedCertificatesAreRefusedWithoutARestart(t *testing.T) {
	begin(t)
	m := newMember(t)
	k := keyring{t, t.TempDir()}
	k.selfSign("ca", "")
	for _, name := range []string{"member", "first", "second"} {
		k.sign(name, "ca", "1", m.hostExtension())
	}
	k.revoke("ca", "first")
	k.start(m, "member", "ca", "--client-crl-file", k.file("revoked.crl"), "--peer-crl-file", k.file("revoked.crl"))
	ports := []string{m.clientURL, m.peerURL}
	for _, address := range ports {
		expect(t, "the revoked certificate", admits(t, address, k.client("first", tls.VersionTLS13)), false)
		expect(t, "the other certificate", admits(t, address, k.client("second", tls.VersionTLS13)), true)
	}

	// A list counts even if it names the member's own certificate.
	k.revoke("ca", "second", "member")
	k.openssl("crl -in revoked.crl -outform DER -out revoked.der")
	check(os.Rename(k.file("revoked.der"), k.file("revoked.crl")))
	for _, address := range ports {
		eventually(t, address+" has read the new list", func() bool {
			return admits(t, address, k.client("first", tls.VersionTLS13))
		})
		expect(t, "the newly revoked certificate", admits(t, address, k.client("second", tls.VersionTLS13)), false)
	}
}
