package saveddata

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// renew does to the data what a running cluster would have done since it was saved,
// so that the tests see the same on any date. It changes only deadlines, and keeps
// all keys and formats. The peers' certificates are left to expire: no peer runs.
func (r *release) renew(t *testing.T) {
	ca, err := ReadCA(filepath.Join(dataDir, r.version, "pki"))
	check(t, err)
	for _, name := range []string{"pki/server.crt", "pki/agent.crt", "state/credentials/node.pem"} {
		if r.has(name) {
			r.files[name] = reissue(t, ca, r.files[name])
		}
	}

	r.postponeDeadlines(t)
	r.renewWorkloadCA(t)
}

// reissue gives the certificate at the start of a file its whole lifetime again.
func reissue(t *testing.T, ca CA, file []byte) []byte {
	block, rest := pem.Decode(file)
	cert, err := x509.ParseCertificate(block.Bytes)
	check(t, err)

	renewed, err := ca.Reissue(cert, time.Now().Add(cert.NotAfter.Sub(cert.NotBefore)))
	check(t, err)
	return append(renewed, rest...)
}

var (
	keyWithDeadline = regexp.MustCompile(`/(tokens|group-tokens|credentials/nodes|guests)/|/(key-expiry|jwt-signing-keys)$`)
	timestamp       = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+Z`)
)

func (r *release) postponeDeadlines(t *testing.T) {
	age := time.Since(r.etcd.At)
	postpone := func(text string) string {
		at, err := time.Parse(time.RFC3339, text)
		check(t, err)
		return at.Add(age).Format(time.RFC3339Nano)
	}

	for i, key := range r.etcd.Keys {
		if keyWithDeadline.MatchString(key.Key) {
			r.etcd.Keys[i].Text = timestamp.ReplaceAllStringFunc(key.Text, postpone)
		}
	}
}

// renewWorkloadCA replaces the root in both forms in which it is stored.
func (r *release) renewWorkloadCA(t *testing.T) {
	var state struct {
		Active *struct {
			Cert string `json:"tls.crt"`
			Key  string `json:"tls.key"`
		}
	}
	for _, key := range r.etcd.Keys {
		if strings.HasSuffix(key.Key, "/workload-ca") {
			check(t, json.Unmarshal([]byte(key.Text), &state))
		}
	}
	if state.Active == nil {
		return
	}

	old := []byte(state.Active.Cert)
	pair, err := tls.X509KeyPair(old, []byte(state.Active.Key))
	check(t, err)
	renewed := reissue(t, CA{pair.Leaf, pair.PrivateKey}, old)
	block, _ := pem.Decode(renewed)
	replacer := strings.NewReplacer(
		fmt.Sprintf("%q", old), fmt.Sprintf("%q", renewed),
		base64.StdEncoding.EncodeToString(pair.Leaf.Raw), base64.StdEncoding.EncodeToString(block.Bytes))

	for i, key := range r.etcd.Keys {
		r.etcd.Keys[i].Text = replacer.Replace(key.Text)
	}
	for name, data := range r.files {
		if strings.HasSuffix(name, ".json") {
			r.files[name] = []byte(replacer.Replace(string(data)))
		}
	}
}
