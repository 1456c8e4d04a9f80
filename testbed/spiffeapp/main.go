// Command spiffeapp is a test workload that uses only go-spiffe's defaults and
// SPIFFE_ENDPOINT_SOCKET. It serves mTLS on port 8443. Tests drive it over plain
// HTTP on port 8080:
//
//	/call?to=HOST:PORT  makes an mTLS request, and prints both IDs and its CA
//	/bundles            prints each trust domain with its number of roots
//	/vault?to=HOST:PORT&method=cert|jwt&ca=PEM  logs in to Vault, and prints the result
//	/jwt?audience=A     prints a JWT-SVID
//	/validate?audience=A&token=T  prints the SPIFFE ID of a valid JWT-SVID
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"time"

	"github.com/spiffe/go-spiffe/v2/logger"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

func main() {
	logErrors := workloadapi.WithClientOptions(workloadapi.WithLogger(logger.Std))
	source, err := workloadapi.NewX509Source(context.Background(), logErrors)
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Addr: ":8443", Handler: http.HandlerFunc(nameCaller), TLSConfig: tlsconfig.MTLSServerConfig(source, source, tlsconfig.AuthorizeAny())}
	go func() { log.Fatal(server.ListenAndServeTLS("", "")) }()

	client := &http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{
		TLSClientConfig: tlsconfig.MTLSClientConfig(source, source, tlsconfig.AuthorizeAny()), DisableKeepAlives: true,
	}}
	http.HandleFunc("/call", func(w http.ResponseWriter, r *http.Request) { call(w, client, r.FormValue("to")) })
	http.HandleFunc("/bundles", listBundles)
	http.HandleFunc("/vault", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, vaultLogin(source, r)) })
	http.HandleFunc("/jwt", printJWT)
	http.HandleFunc("/validate", validateJWT)
	log.Fatal(http.ListenAndServe(":8080", nil))
}

func nameCaller(w http.ResponseWriter, r *http.Request) {
	leaf := r.TLS.PeerCertificates[0]
	id, _ := x509svid.IDFromCert(leaf) // The handshake has verified it.
	fmt.Fprintf(w, "client=%s ca=%x", id, leaf.AuthorityKeyId)
}

func call(w io.Writer, client *http.Client, to string) {
	response, err := client.Get("https://" + to)
	if err != nil {
		fmt.Fprint(w, err)
		return
	}
	defer response.Body.Close()
	id, _ := x509svid.IDFromCert(response.TLS.PeerCertificates[0])
	fmt.Fprintf(w, "server=%s ", id)
	_, _ = io.Copy(w, response.Body)
}

func listBundles(w http.ResponseWriter, r *http.Request) {
	set, err := workloadapi.FetchX509Bundles(r.Context())
	if err != nil {
		fmt.Fprint(w, err)
		return
	}
	for _, b := range set.Bundles() {
		fmt.Fprintf(w, "%s=%d ", b.TrustDomain(), len(b.X509Authorities()))
	}
}
