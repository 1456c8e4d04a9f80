package endpointcheck

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestTLSNamesTheCause(t *testing.T) {
	secure := httptest.NewTLSServer(nil)
	plain := httptest.NewServer(nil)
	silent := httptest.NewUnstartedServer(nil)
	closing := httptest.NewUnstartedServer(nil)
	closing.Config.ConnState = func(c net.Conn, _ http.ConnState) { c.Close() }
	closing.Start()
	for _, s := range []*httptest.Server{secure, plain, silent, closing} {
		defer s.Close()
	}
	roots := x509.NewCertPool()
	roots.AddCert(secure.Certificate())
	late := func() time.Time { return secure.Certificate().NotAfter.Add(time.Hour) }
	valid := &tls.Config{RootCAs: roots, ServerName: "example.com"}
	for want, tc := range map[string]struct {
		server *httptest.Server
		config *tls.Config
	}{
		"TLS 1.3, valid until":  {secure, valid},
		"not signed by":         {secure, &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "example.com"}},
		"does not cover":        {secure, &tls.Config{RootCAs: roots, ServerName: "other.test"}},
		"has expired":           {secure, &tls.Config{RootCAs: roots, ServerName: "example.com", Time: late}},
		"does not speak TLS":    {plain, valid},
		"closed the connection": {closing, valid},
		"the server hangs":      {silent, valid},
	} {
		conn, err := net.Dial("tcp", tc.server.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		timeout := time.Minute
		if tc.server == silent {
			timeout = 100 * time.Millisecond
		}
		_, r := TLS(t.Context(), timeout, conn, tc.config)
		conn.Close()
		if !strings.Contains(r.Detail+r.Cause, want) || strings.Contains(r.Cause, "firewall") {
			t.Errorf("got %+v, want %q", r, want)
		}
	}
}
