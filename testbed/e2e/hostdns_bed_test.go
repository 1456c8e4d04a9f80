package e2e

import (
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"causeway/internal/dev/testenv"
	"causeway/k8s/clustersetdns"
	"causeway/testbed"
)

// namesBed is the cluster east with the Service shop, a VM that has joined it, and
// an outside host that is the VM's name server and serves www.example.com.
type namesBed struct {
	joinBed
	outside netip.Addr
	// asked has the names that the outside host was asked for.
	asked *sync.Map
}

const (
	namesVM  = "vm1"
	fromShop = "east/shop"
)

func newNamesBed(t *testing.T, packages string) namesBed {
	testenv.Tools(t, "apt-get", "dig", "dbus-daemon")
	b := namesBed{joinBed: newJoinBed(t, testbed.Options{}), asked: new(sync.Map)}
	listen := policyBed{b.mesh}.listen
	b.outside = b.clusterState("east").KVStore.Address
	outside := partyAt("outside", b.bed.Internals().KVStoreNS("east"), b.outside)
	tcp, udp := listen(outside, 53)
	go clustersetdns.ServeHandler(t.Context(), dns.HandlerFunc(b.answer), udp, tcp)
	web, _ := listen(outside, 80)
	go http.Serve(web, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "the outside") }))

	debs := downloadPackages(t, packages)
	b.boot(namesVM, testbed.MachineOptions{})
	b.unpack(namesVM, debs)
	b.sh("echo nameserver %s >/etc/resolv.conf", b.outside)
	b.feed(namesVM, b.peeringToken(), "clustermesh join --group vms")
	return b
}

// downloadPackages fetches Debian packages and their missing dependencies into a
// directory that machines see. Installing them would change this host's DNS.
func downloadPackages(t *testing.T, packages string) string {
	dir, err := os.MkdirTemp("/var/tmp", "causeway-packages")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	cmd := exec.CommandContext(t.Context(), "sh", "-c",
		`apt-get download $0 $(apt-get -s install --no-install-recommends $0 | awk '/^Inst/ {print $2}')`, packages)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("downloading %s: %v\n%s", packages, err, out)
	}
	return dir
}

func (b namesBed) answer(w dns.ResponseWriter, query *dns.Msg) {
	q := query.Question[0]
	m := new(dns.Msg).SetReply(query)
	b.asked.Store(q.Name, true)
	m.RecursionAvailable = true
	if q.Name != "www.example.com." {
		m.Rcode = dns.RcodeNameError
	} else if q.Qtype == dns.TypeA {
		m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: b.outside.AsSlice()}}
	}
	clustersetdns.Write(w, query, m)
}

func (b namesBed) step(name string, test func(namesBed)) {
	b.stage(name, func(sub joinBed) { test(namesBed{sub, b.outside, b.asked}) })
}

func (b namesBed) declare(at, manifest string) {
	b.Helper()
	b.feed(at, manifest, "clustermesh service apply -f -")
}

// sh runs a script on the VM.
func (b namesBed) sh(format string, args ...any) string {
	b.Helper()
	return b.on(namesVM, fmt.Sprintf(format, args...))
}

// now checks a script's output on the VM at the first attempt, and soon waits for it.
func (b namesBed) now(script, want string) {
	b.Helper()
	if out, _ := b.attempt(namesVM, "", script); !strings.Contains(out, want) {
		b.Errorf("%s: want %q, got:\n%s", script, want, out)
	}
}

func (b namesBed) soon(script, want string) {
	b.Helper()
	b.comesTo(namesVM, "set +e; "+script+"; true", want)
}
