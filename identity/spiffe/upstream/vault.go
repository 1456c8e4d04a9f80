package upstream

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"causeway/internal/publicca"
)

// The controller's projected ServiceAccount token for Vault's Kubernetes auth.
// Its audience keeps Vault from using it at the API server.
const (
	VaultAudience  = "vault"
	VaultTokenDir  = "/var/run/secrets/vault"
	VaultTokenFile = VaultTokenDir + "/token"
)

const (
	vaultTimeout     = 30 * time.Second
	maxVaultResponse = 1 << 20
)

type vaultSpec struct {
	host, serverName, namespace string
	mount, issuer               string
	auth, authMount, role       string
}

// NewVault returns a Signer for Vault's PKI engine. jwtFile holds the token for
// Kubernetes auth.
//
// It logs in for each intermediate, so there is no token to keep alive. Three
// POST requests do not justify the dependencies of Vault's client, which would
// also take its address and token from the environment.
func NewVault(spec *Spec, items Items, jwtFile string) Signer {
	return vault{spec.vault, items, jwtFile}
}

type vault struct {
	vaultSpec
	items   Items
	jwtFile string
}

func (v vault) Sign(ctx context.Context, r Request) (Response, error) {
	ctx, cancel := context.WithTimeout(ctx, vaultTimeout)
	defer cancel()
	items, err := v.items(ctx)
	if err != nil {
		return Response{}, err
	}
	s, err := v.connect(items[itemServerCA])
	if err != nil {
		return Response{}, err
	}
	defer s.client.CloseIdleConnections()
	if err := s.logIn(ctx, items); err != nil {
		return Response{}, fmt.Errorf("log in with %s auth: %w", v.auth, err)
	}
	if v.auth != authToken {
		// If this fails, as it does for a batch token, the token expires by itself.
		defer func() { _, _ = s.post(ctx, "auth/token/revoke-self", nil) }()
	}
	path := v.mount + "/root/sign-intermediate"
	if v.issuer != "" {
		path = v.mount + "/issuer/" + v.issuer + "/sign-intermediate"
	}
	body := map[string]any{
		"csr": r.CSR, "common_name": r.CommonName, "exclude_cn_from_sans": true,
		"ttl": fmt.Sprintf("%ds", r.Lifetime/time.Second), "max_path_length": r.PathLen,
	}
	for _, uri := range r.uris("") {
		body["uri_sans"] = uri.String()
	}
	if r.Constrain {
		body["permitted_uri_domains"] = r.TrustDomain
	}
	signed, err := s.post(ctx, path, body)
	chain := append([]string{signed.Data.Certificate, signed.Data.IssuingCA}, signed.Data.CAChain...)
	return Response{Chain: strings.Join(chain, "\n")}, err
}

// vaultSession is one attempt's connection and token.
type vaultSession struct {
	vault
	client *http.Client
	token  string
	// secrets are removed from errors, in case a server repeats its request.
	secrets []string
}

func (v vault) connect(serverCA []byte) (*vaultSession, error) {
	config := &tls.Config{ServerName: v.serverName, RootCAs: x509.NewCertPool()}
	if len(serverCA) == 0 {
		config.RootCAs = publicca.Pool()
	} else if !config.RootCAs.AppendCertsFromPEM(serverCA) {
		return nil, errors.New(itemServerCA + " has no PEM certificate")
	}
	return &vaultSession{vault: v, client: &http.Client{
		Transport: &http.Transport{TLSClientConfig: config, Proxy: http.ProxyFromEnvironment},
		// A standby redirects to the active server. Credentials follow, so TLS must too.
		CheckRedirect: func(r *http.Request, via []*http.Request) error {
			if r.URL.Scheme != "https" || len(via) > 1 {
				return errors.New("only one redirect, to an HTTPS address, is followed")
			}
			return nil
		},
	}}, nil
}

func (s *vaultSession) logIn(ctx context.Context, items map[string][]byte) (err error) {
	secret := func(name string, data []byte) string {
		value := string(bytes.TrimSpace(data))
		if value == "" {
			err = errors.New(name + " is missing or empty")
		} else {
			s.secrets = append(s.secrets, value)
		}
		return value
	}
	var body map[string]any
	switch s.auth {
	case authToken:
		s.token = secret(itemToken, items[itemToken])
		return err
	case authAppRole:
		body = map[string]any{
			"role_id": secret(itemRoleID, items[itemRoleID]), "secret_id": secret(itemSecretID, items[itemSecretID]),
		}
	default:
		jwt, err := os.ReadFile(s.jwtFile)
		if err != nil {
			return err
		}
		body = map[string]any{"role": s.role, "jwt": secret(s.jwtFile, jwt)}
	}
	if err != nil {
		return err
	}
	response, err := s.post(ctx, "auth/"+s.authMount+"/login", body)
	if err == nil {
		s.token = secret("the response's token", []byte(response.Auth.ClientToken))
	}
	return err
}

type vaultResponse struct {
	Errors []string `json:"errors"`
	Auth   struct {
		ClientToken string `json:"client_token"`
	} `json:"auth"`
	Data struct {
		Certificate string   `json:"certificate"`
		IssuingCA   string   `json:"issuing_ca"`
		CAChain     []string `json:"ca_chain"`
	} `json:"data"`
}

func (s *vaultSession) post(ctx context.Context, path string, body map[string]any) (out vaultResponse, err error) {
	data, _ := json.Marshal(body) // It has only strings, numbers and booleans.
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+s.host+"/v1/"+path, bytes.NewReader(data))
	if err != nil {
		return out, err
	}
	for name, value := range map[string]string{
		"Content-Type": "application/json", "X-Vault-Request": "true",
		"X-Vault-Token": s.token, "X-Vault-Namespace": s.namespace,
	} {
		if value != "" {
			request.Header.Set(name, value)
		}
	}
	response, err := s.client.Do(request)
	if err != nil {
		return out, err
	}
	defer response.Body.Close()
	err = json.NewDecoder(io.LimitReader(response.Body, maxVaultResponse)).Decode(&out)
	if response.StatusCode != http.StatusOK {
		text := strings.Join(out.Errors, "; ")
		for _, secret := range s.secrets {
			text = strings.ReplaceAll(text, secret, "[redacted]")
		}
		text = fmt.Sprintf("POST /v1/%s: %d %s: %s", path, response.StatusCode, http.StatusText(response.StatusCode), text)
		return out, errors.New(strings.TrimSuffix(text, ": "))
	}
	if err != nil {
		return out, fmt.Errorf("POST /v1/%s: the response is not Vault's JSON", path)
	}
	return out, nil
}
