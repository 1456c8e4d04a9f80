package filter

import (
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"

	"causeway/lb/routing"
)

func TestExternalAuthServerIsVerified(t *testing.T) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	for name, tc := range map[string]struct {
		tls     routing.BackendTLS
		trusted bool
	}{
		"public CAs":     {},
		"its CA":         {routing.BackendTLS{CAs: ca}, true},
		"a malformed CA": {routing.BackendTLS{CAs: "x"}, false},
		"unverified":     {routing.BackendTLS{Unverified: true}, true},

		"its name":            {routing.BackendTLS{CAs: ca, DNSNames: []string{"example.com"}}, true},
		"another name":        {routing.BackendTLS{CAs: ca, DNSNames: []string{"example.org"}}, false},
		"its name, but no CA": {routing.BackendTLS{DNSNames: []string{"example.com"}}, false},
	} {
		steps := prepareSteps(&routing.ID{}, []routing.Filter{{Auth: &routing.Auth{TLS: &tc.tls}}}).list
		transport := steps[0].forwardAuth.server
		transport.DialContext = nil // It rejects loopback addresses.
		response, err := (&http.Client{Transport: transport}).Get(server.URL)
		if err == nil {
			response.Body.Close()
		}
		if (err == nil) != tc.trusted {
			t.Errorf("%s: %v", name, err)
		}
	}
}
