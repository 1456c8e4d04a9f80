package dnswatch

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// nameServers are three servers that disagree: server N answers 10.0.0.N.
type nameServers struct {
	resolver
	// behavior has a letter for each server: it answers (a), has no such name (n), fails (f)
	// or drops the query (d).
	behavior atomic.Value
}

func startNameServers(t *testing.T) *nameServers {
	s := &nameServers{}
	s.resolvConf = filepath.Join(t.TempDir(), "resolv.conf")
	conf := "nameserver 127.0.0.1\nnameserver 127.0.0.2\nnameserver 127.0.0.3\n"
	if err := os.WriteFile(s.resolvConf, []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}

	s.port = "0"
	for i := range 3 {
		socket, err := net.ListenPacket("udp", fmt.Sprintf("127.0.0.%d:%s", i+1, s.port))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { socket.Close() })
		_, s.port, _ = net.SplitHostPort(socket.LocalAddr().String())

		go dns.ActivateAndServe(nil, socket, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			response := new(dns.Msg).SetReply(query)
			switch s.behavior.Load().(string)[i] {
			case 'a':
				record, _ := dns.NewRR(fmt.Sprint("db.test. 60 A 10.0.0.", i+1))
				response.Answer = []dns.RR{record}
			case 'n':
				response.Rcode = dns.RcodeNameError
			case 'f':
				response.Rcode = dns.RcodeServerFailure
			case 'd':
				return
			}
			_ = w.WriteMsg(response)
		}))
	}

	return s
}

func TestFallbackServers(t *testing.T) {
	// Each step is the servers' behavior during a lookup, and whose address is in use after it.
	for name, steps := range map[string]string{
		"one lost datagram":              "aaa=1 daa=1 aaa=1",
		"failures that are not in a row": "aaa=1 faa=1 faa=1 aaa=1 faa=1 faa=1",
		"a failure at the start":         "faa=- aaa=1",
		"an outage and its end":          "aaa=1 faa=1 faa=1 faa=2 faa=2 aaa=1",
		"one failure of the fallback":    "faa=- faa=- faa=2 ffa=2 faa=2",
		"two servers are down":           "aaa=1 ffa=1 ffa=1 ffa=3 faa=2",
		"the fallback lacks the zone":    "aaa=1 fnn=1 fnn=1 fnn=1 fnn=1 fnn=1 fna=3",
		"the name is deleted":            "aaa=1 naa=1 naa=1 naa=-",
	} {
		t.Run(name, func(t *testing.T) {
			servers := startNameServers(t)
			var h history

			for i, step := range strings.Fields(steps) {
				behavior, want, _ := strings.Cut(step, "=")
				servers.behavior.Store(behavior)
				found, err := servers.lookup(t.Context(), Question{Name: "db.test"})
				pause := h.record(found, err, time.Now())

				got := "-"
				if len(h.Addresses) > 0 {
					got = strings.TrimPrefix(h.Addresses[0].String(), "10.0.0.")
				}
				if got != want {
					t.Fatalf("after lookup %d of %q, the address is server %s's", i+1, steps, got)
				}
				if h.Fallback != (got == "2" || got == "3") {
					t.Errorf("after lookup %d of %q, Fallback is %v", i+1, steps, h.Fallback)
				}
				if behavior[0] != 'a' && pause > idlePause {
					t.Errorf("after lookup %d of %q, the first server is not asked for %v", i+1, steps, pause)
				}
			}
		})
	}
}
