package upstream

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/identity/pki"
)

// fakeVault records requests, and rejects the one for a path by quoting it.
type fakeVault struct {
	*httptest.Server
	mu       sync.Mutex
	requests []string
}

func newFakeVault(t *testing.T, rejected string) *fakeVault {
	v := &fakeVault{}
	ca := newFakeCA(nil, nil)
	v.Server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v.mu.Lock()
		defer v.mu.Unlock()
		var body map[string]any
		_ = json.NewDecoder(r.Body).Decode(&body)
		csr, _ := body["csr"].(string)
		delete(body, "csr")
		request := fmt.Sprint(r.URL.Path, " ", r.Header.Get("X-Vault-Namespace"), ":", r.Header.Get("X-Vault-Token"), " ", body)
		v.requests = append(v.requests, request)
		out := map[string]any{"auth": map[string]string{"client_token": "SECRET-session"}}
		if rejected != "" && strings.HasSuffix(r.URL.Path, rejected) {
			w.WriteHeader(http.StatusForbidden)
			out = map[string]any{"errors": []string{"permission denied", request}}
		} else if csr != "" {
			certs := must(pki.ParseCerts([]byte(must(ca.Sign(r.Context(), Request{Profile: workloadProfile, CSR: csr})).Chain)))
			out["data"] = map[string]any{"certificate": string(pki.EncodeCerts(certs[:1])), "issuing_ca": string(pki.EncodeCerts(certs[1:]))}
		}
		_ = json.NewEncoder(w).Encode(out)
	}))
	t.Cleanup(v.Close)
	return v
}

// obtain uses the server's CA unless trusted is false.
func (v *fakeVault) obtain(t *testing.T, options string, trusted bool) ([]string, error) {
	dir := t.TempDir()
	files := map[string]string{
		"token": "SECRET-token\n", "role-id": "SECRET-role", "secret-id": "SECRET-id", "jwt": "SECRET-jwt",
		"ca.crt": string(pki.EncodeCerts(newFakeCA(nil, nil).chain)),
	}
	if trusted {
		files["ca.crt"] = string(pki.EncodePEM("CERTIFICATE", v.Certificate().Raw))
	}
	for name, text := range files {
		must(0, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	spec := must(Parse("vault://" + v.Listener.Addr().String() + "/corp/pki?secret=vault&" + options))
	r := Renewer{Profile: workloadProfile, Items: DirItems(dir)}
	r.Signer = NewVault(spec, r.Items, filepath.Join(dir, "jwt"))
	_, err := r.obtain(t.Context(), nil)
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.requests, err
}

func TestVaultRequests(t *testing.T) {
	const body = " map[common_name:test exclude_cn_from_sans:true max_path_length:0 ttl:259200s uri_sans:spiffe://east.mesh]"
	for options, want := range map[string][]string{
		"auth=token&namespace=a/b&issuer=next": {"/v1/corp/pki/issuer/next/sign-intermediate a/b:SECRET-token" + body},
		"auth=approle": {
			"/v1/auth/approle/login : map[role_id:SECRET-role secret_id:SECRET-id]",
			"/v1/corp/pki/root/sign-intermediate :SECRET-session" + body,
			"/v1/auth/token/revoke-self :SECRET-session map[]",
		},
		"role=causeway&auth-mount=east": {
			"/v1/auth/east/login : map[jwt:SECRET-jwt role:causeway]",
			"/v1/corp/pki/root/sign-intermediate :SECRET-session" + body,
			"/v1/auth/token/revoke-self :SECRET-session map[]",
		},
	} {
		if got, err := newFakeVault(t, "").obtain(t, options, true); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %v\n got %q\nwant %q", options, err, got, want)
		}
	}
}

func TestVaultErrorsHaveNoCredentials(t *testing.T) {
	for _, c := range [][2]string{
		{"auth=token", "sign-intermediate"}, {"auth=approle", "login"}, {"role=a", "login"}, {"role=a", "sign-intermediate"},
	} {
		_, err := newFakeVault(t, c[1]).obtain(t, c[0], true)
		if text := fmt.Sprint(err); !strings.Contains(text, "403 Forbidden: permission denied") || strings.Contains(text, "SECRET") {
			t.Errorf("%s: %v", c, err)
		}
	}
	if requests, err := newFakeVault(t, "").obtain(t, "auth=token", false); err == nil || len(requests) > 0 {
		t.Errorf("an untrusted server got %q, with the error %v", requests, err)
	}
	none := func(context.Context) (map[string][]byte, error) { return nil, nil }
	spec := must(Parse("vault://" + newFakeVault(t, "").Listener.Addr().String() + "/pki?auth=token&secret=a"))
	if _, err := NewVault(spec, none, "").Sign(t.Context(), Request{}); !strings.Contains(fmt.Sprint(err), "token is missing") {
		t.Errorf("without a token: %v", err)
	}
}

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"cert-manager:ClusterIssuer/corp?lifetime=24h&constrain=true":  "",
		"vault://[2001:db8::1]:8200/pki?role=a&server-name=vault.corp": "",
		"cert-manager:corp":                            "KIND.GROUP/NAME",
		"cert-manager:StepIssuer/corp":                 "needs its API group",
		"cert-manager:Issuer/a?role=a":                 `no option "role"`,
		"cert-manager:Issuer/a?lifetime=1m":            "from 5m",
		"https://vault.corp/pki":                       "want cert-manager:",
		"vault://me:SECRET@vault.corp/pki?role=a":      "want cert-manager:",
		"vault://vault.corp/pki?role=a&token=SECRET":   `no option "token"`,
		"vault://vault.corp/pki?role=a&secret=SECRET":  "invalid value",
		"vault://vault.corp?role=a":                    "MOUNT",
		"vault://vault.corp/pki/../sys?role=a":         "MOUNT",
		"vault://vault.corp/pki":                       "role is required",
		"vault://vault.corp/pki?auth=approle":          "need the option secret",
		"vault://vault.corp/pki?role=a&role=b":         "repeated",
		"vault://vault.corp/pki?role=a&secret=a&dir=/": "exclude each other",
	} {
		_, err := Parse(text)
		if got := fmt.Sprint(err); (err == nil) != (want == "") || !strings.Contains(got, want) || strings.Contains(got, "SECRET") {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
	s := must(Parse("cert-manager:AWSPCAClusterIssuer.awspca.cert-manager.io/corp.ca?lifetime=2h"))
	if s.Kind != "AWSPCAClusterIssuer" || s.Group != "awspca.cert-manager.io" || s.Name != "corp.ca" {
		t.Errorf("got %+v", s)
	}
	if _, err := s.WorkloadProfile("east.mesh", time.Hour); err == nil {
		t.Error("the intermediate may last only two SVID lifetimes")
	}
}

func TestSecretLayouts(t *testing.T) {
	certs := newFakeCA(newFakeCA(nil, nil), nil).chain
	own := string(pki.EncodeCerts(certs[:1]))
	root := string(pki.EncodeCerts(certs[1:]))
	for name, texts := range map[string]map[string]string{
		"TLS":           {"tls.crt": own + root, "tls.key": "key", "ca.crt": root},
		"Istio":         {"ca-cert.pem": own, "cert-chain.pem": own + root, "ca-key.pem": "key", "root-cert.pem": root},
		"without first": {"ca-cert.pem": own, "cert-chain.pem": root, "ca-key.pem": "key", "root-cert.pem": root},
	} {
		items := map[string][]byte{}
		for item, text := range texts {
			items[item] = []byte(text)
		}
		if chain, key, roots := SecretCA(items); chain != own+root || key != "key" || roots != root {
			t.Errorf("%s: got %q, %q, %q", name, chain, key, roots)
		}
	}
}
