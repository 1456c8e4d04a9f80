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
	policyBed
	outside netip.Addr
	// asked has the names that the outside host was asked for.
	asked *sync.Map
}

const (
	namesVM  = "machine:vm1"
	curlShop = "curl -sSi -m 3 shop.default.svc.cluster.local"
	fromShop = "east/shop-1"
)

func newNamesBed(t *testing.T, packages string) namesBed {
	testenv.Tools(t, "apt-get", "curl", "dig", "dbus-daemon", "systemctl")
	b := namesBed{policyBed: newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1}), asked: new(sync.Map)}
	b.server("east", "node1", "shop-1")
	b.declare("east/node1", shop)

	b.outside = b.clusterState("east").KVStore.Address
	outside := partyAt("outside", b.bed.Internals().KVStoreNS("east"), b.outside)
	tcp, udp := b.listen(outside, 53)
	go clustersetdns.ServeHandler(t.Context(), dns.HandlerFunc(b.answer), udp, tcp)
	web, _ := b.listen(outside, 80)
	go http.Serve(web, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "the outside") }))

	debs := downloadPackages(t, packages)
	b.must(testbed.MachinesOf(b.bed).Add(t.Context(), "vm1", testbed.MachineOptions{}))
	// Unlike dpkg, this enables no service.
	b.sh(`for deb in %s/*.deb; do dpkg-deb --fsys-tarfile $deb | tar -xC / --keep-directory-symlink \
		--exclude='*.wants' --exclude=system-generators --exclude=./usr/share/doc --exclude=./usr/share/man; done
		echo nameserver %s >/etc/resolv.conf`, debs, b.outside)
	b.join()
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
	q, m := query.Question[0], new(dns.Msg).SetReply(query)
	b.asked.Store(q.Name, true)
	if m.RecursionAvailable = true; q.Name != "www.example.com." {
		m.Rcode = dns.RcodeNameError
	} else if q.Qtype == dns.TypeA {
		m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: b.outside.AsSlice()}}
	}
	clustersetdns.Write(w, query, m)
}

func (b namesBed) join() {
	b.Helper()
	token := b.command("east/node1", "sh", "-c", "clustermesh token create 2>/dev/null")
	b.command(namesVM, "sh", "-c", `echo "$0" | clustermesh join --group vms`, token)
}

func (b namesBed) step(name string, test func(namesBed)) {
	b.Run(name, func(t *testing.T) {
		b.policyBed = policyBed{&mesh{T: t, bed: b.bed}}
		test(b)
	})
}

func (b namesBed) declare(at, manifest string) {
	b.Helper()
	b.command(at, "sh", "-c", `echo "$0" | clustermesh service apply -f -`, manifest)
}

// sh runs a script on the VM.
func (b namesBed) sh(format string, args ...any) string {
	b.Helper()
	return b.command(namesVM, "sh", "-ec", fmt.Sprintf(format, args...))
}

func (b namesBed) lacks(at, script, want string) string {
	if out, _ := run(b.T, b.bed, at, "sh", "-c", script); !strings.Contains(out, want) {
		return fmt.Sprintf("%s: want %q, got:\n%s", script, want, out)
	}
	return ""
}

// prints checks a script's output on the VM at the first attempt, and soon waits for it.
func (b namesBed) prints(script, want string) {
	b.Helper()
	if problem := b.lacks(namesVM, script, want); problem != "" {
		b.Error(problem)
	}
}

func (b namesBed) soon(script, want string) {
	b.Helper()
	b.eventually("on the VM", func() string { return b.lacks(namesVM, script, want) })
}
