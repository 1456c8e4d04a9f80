package relay_test

import (
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/transit"
)

const (
	credentials = "mesh:s3cret:pass"
	// Only the proxy knows this endpoint.
	hiddenEndpoint = "east.invalid:7970"
)

// newProxy starts a CONNECT proxy that leads from hiddenEndpoint to an address.
func newProxy(t *testing.T, secure bool, address string) transit.Proxy {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Host == "ntlm.invalid:7970":
			w.Header().Set("Proxy-Authenticate", "NTLM")
			w.WriteHeader(http.StatusProxyAuthRequired)
		case r.Header.Get("Proxy-Authorization") != "Basic "+base64.StdEncoding.EncodeToString([]byte(credentials)):
			w.Header().Set("Proxy-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusProxyAuthRequired)
		case r.Host == "down.invalid:7970":
			w.WriteHeader(http.StatusBadGateway)
		case r.Method != http.MethodConnect || r.RequestURI != hiddenEndpoint:
			w.WriteHeader(http.StatusForbidden)
		default:
			front, _, _ := http.NewResponseController(w).Hijack()
			defer front.Close()
			back, err := net.Dial("tcp", address)
			if err != nil {
				return
			}
			fmt.Fprint(front, "HTTP/1.0 200 Connection established\r\n\r\n")
			go func() {
				defer back.Close()
				_, _ = io.Copy(back, front)
			}()
			_, _ = io.Copy(front, back)
		}
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	t.Cleanup(server.Close)
	if !secure {
		server.Start()
		return transit.Proxy{URL: server.URL, Credentials: credentials}
	}
	server.StartTLS()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	return transit.Proxy{URL: server.URL, Credentials: credentials, CA: string(ca)}
}

func TestLinksAndGuestsGoThroughAProxy(t *testing.T) {
	t.Parallel()
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprint("TLS ", secure), func(t *testing.T) {
			t.Parallel()
			key := secret()
			var proxy transit.Proxy
			p := newSmallPair(t, func(p pair) string {
				p.east.guests = []transit.Guest{{Key: key, Expires: time.Now().Add(time.Hour)}}
				p.east.services = map[transit.Service][]string{transit.PeeringAPI: {serve(t, "api")}}
				proxy = newProxy(t, secure, p.east.nodes[0].exposed().String())
				wrong := proxy
				wrong.Credentials, p.west.proxy = "mesh:wrong", &wrong
				return ""
			})
			// Without UDP, nothing looks the name up.
			p.west.peers[p.east].Addresses = []string{hiddenEndpoint}
			p.west.peers[p.east].Transport = transit.TCP
			p.west.configure()
			west := p.west.nodes[0]
			east := p.east.nodes[0]
			testenv.Eventually(t, "the status blames the credentials", func() bool {
				return strings.Contains(west.client.Status().Peer("east").Error, "rejected the user name or password")
			})

			p.west.proxy = &proxy
			p.west.configure()
			passes := exchanges(west, east)
			testenv.Eventually(t, "datagrams pass", func() bool {
				return west.link("east", transit.TCP, false).Proxied && passes()
			})
			stream, err := west.client.Dial(t.Context(), transit.Target{Cluster: "east", Service: transit.PeeringAPI})
			must(t, err)
			serverOf(t, stream)
			if status, _ := json.Marshal(west.client.Status()); strings.Contains(string(status), "s3cret") {
				t.Errorf("the status has the password: %s", status)
			}

			guest, err := proxy.DialGuest(t.Context(), hiddenEndpoint, key)
			must(t, err)
			if got := serverOf(t, guest); got != "api" {
				t.Errorf("a guest reached %s", got)
			}
		})
	}
}

func TestProxyErrorsSayWhatToDo(t *testing.T) {
	t.Parallel()
	plain := newProxy(t, false, "")
	secure := newProxy(t, true, "")
	for _, c := range []struct {
		proxy          transit.Proxy
		endpoint, want string
		denied         bool
	}{
		{plain, "other.invalid:7970", "(403 Forbidden): allow CONNECT to other.invalid:7970", true},
		{transit.Proxy{URL: plain.URL}, hiddenEndpoint, "Authentication Required): it needs credentials", true},
		{plain, "ntlm.invalid:7970", "does not offer basic authentication", true},
		{plain, "down.invalid:7970", "did not connect to down.invalid:7970 (502 Bad Gateway)", false},
		{plain, "a.invalid\r\nX y:7970", "is not HOST:PORT", false},
		{transit.Proxy{URL: secure.URL, Credentials: credentials}, hiddenEndpoint, "certificate", false},
		{transit.Proxy{URL: "http://" + serve(t, "echo")}, hiddenEndpoint, "no valid HTTP response", false},
		{transit.Proxy{URL: plain.URL, Error: "no such file"}, hiddenEndpoint, "no such file", false},
	} {
		_, err := c.proxy.Dial(t.Context(), c.endpoint)
		if err == nil || !strings.Contains(err.Error(), c.want) || errors.Is(err, transit.ErrProxyDenied) != c.denied ||
			strings.Contains(fmt.Sprintf("%v %+v", err, c.proxy), "s3cret") {
			t.Errorf("%s through %v: got %v, want %q", c.endpoint, c.proxy, err, c.want)
		}
	}
}
