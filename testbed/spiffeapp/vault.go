package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

// vaultLogin logs in to the role "web" of Vault's auth method cert or jwt.
func vaultLogin(source *workloadapi.X509Source, r *http.Request) string {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	method := r.FormValue("method")
	config.RootCAs.AppendCertsFromPEM([]byte(r.FormValue("ca")))
	login := map[string]string{"name": "web"}
	if method == "cert" {
		config.GetClientCertificate = tlsconfig.GetClientCertificate(source)
	} else {
		token, err := workloadapi.FetchJWTSVID(r.Context(), jwtsvid.Params{Audience: "vault"})
		if err != nil {
			return err.Error()
		}
		login = map[string]string{"role": "web", "jwt": token.Marshal()}
	}
	body, _ := json.Marshal(login)
	client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	response, err := client.Post("https://"+r.FormValue("to")+"/v1/auth/"+method+"/login", "application/json", bytes.NewReader(body))
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	var out struct {
		Errors []string
		Auth   struct{ Policies []string }
	}
	if err := json.NewDecoder(response.Body).Decode(&out); err != nil {
		return err.Error()
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Sprint("denied: ", out.Errors)
	}
	return fmt.Sprint("policies: ", out.Auth.Policies)
}
