package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// Neither a sandbox with its own TCP stack nor a router has sockets that the node sees.
func TestSandboxesAndRoutersReachServices(t *testing.T) {
	testenv.Release(t, testenv.Matrix)
	testenv.Bed(t)
	testenv.Tools(t, "runsc", "unshare")
	parallel(t)
	for _, mode := range []string{"cni", "azure"} {
		t.Run(mode, func(t *testing.T) {
			newMatrixBed(t, mode).part("clients", (*matrixBed).checkSandboxAndRouter)
		})
	}
}

func (m *matrixBed) checkSandboxAndRouter() {
	shop := m.service("shop", "app: backend", "")
	sandbox := m.startSandbox(m.stranger, m.serveClusterDNS(m.backends[1], shop.Addr()))
	nested := m.nestedNamespace(m.client)
	clients := map[string]func() (string, error){
		"runsc": func() (string, error) {
			out, err := sandbox("curl", "-sS", "--max-time", "5", "http://shop.example/")
			var served testbed.Served
			err = errors.Join(err, json.Unmarshal(out, &served))
			return served.ServedBy, err
		},
		"a nested namespace": func() (string, error) { return m.servedInPackets(nested, shop) },
	}
	for name, request := range clients {
		m.await(name, func() error { return spreadOver(m.backends, request) })
	}
	m.must(m.bed.Kill(m.Context(), testbed.Victim{Kind: "cluster", Cluster: "west"}))
	for name, request := range clients {
		m.await(name+" without west", func() error { return spreadOver(m.backends[:2], request) })
	}
}

// serveClusterDNS resolves every name to an address, and returns its Service's cluster IP.
func (m *matrixBed) serveClusterDNS(p *matrixPod, to netip.Addr) netip.Addr {
	var conn net.PacketConn
	m.must(host.InNS(p.netns, func() (err error) {
		conn, err = net.ListenPacket("udp", ":5353")
		return err
	}))
	m.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		q := query.Question[0]
		reply := new(dns.Msg).SetReply(query)
		if record, err := dns.NewRR(fmt.Sprintf("%s 0 %s %s", q.Name, dns.Type(q.Qtype), to)); err == nil {
			reply.Answer = []dns.RR{record}
		}
		w.WriteMsg(reply)
	}))
	m.apply("east", `{apiVersion: v1, kind: Service, metadata: {name: dns, annotations: {service.cilium.io/global: "true"}},
  spec: {selector: {pod: `+p.name+`}, ports: [{protocol: UDP, port: 53, targetPort: 5353}]}}`)
	ip, err := m.platform.clusterIP(m.Context(), "east", "dns")
	m.must(err)
	return ip
}

// startSandbox has gVisor take over a pod's interface, as it does under containerd.
// The result runs a command in the sandbox.
func (m *matrixBed) startSandbox(p *matrixPod, resolver netip.Addr) func(argv ...string) ([]byte, error) {
	dir := m.TempDir()
	spec := fmt.Sprintf(`{"ociVersion": "1.0.0", "root": {"path": "/", "readonly": true},
	"process": {"cwd": "/", "args": ["sleep", "infinity"], "env": ["PATH=/usr/bin:/bin"]},
	"mounts": [{"type": "bind", "source": %q, "destination": "/etc/resolv.conf", "options": ["ro"]}],
	"linux": {"namespaces": [{"type": "network", "path": %q}, {"type": "pid"}, {"type": "mount"}]}}`,
		filepath.Join(dir, "resolv.conf"), host.NetnsPath(p.netns))
	for name, text := range map[string]string{"config.json": spec, "resolv.conf": "nameserver " + resolver.String()} {
		m.must(os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o644))
	}
	runsc := []string{"runsc", "--root", filepath.Join(dir, "state"), "--ignore-cgroups"}
	// Debian 12's runsc takes any namespace with net.core.rmem_default for the host's, and
	// since Linux 6.11 all have it (gVisor issue 10704). So its own mounts lack that directory.
	const hide = `mount -t tmpfs none /proc/sys/net && exec "$@"`
	run := exec.Command("unshare", append(append([]string{"--mount", "sh", "-c", hide, "sh"}, runsc...),
		"run", "--bundle", dir, "sandbox")...)
	run.Stderr = os.Stderr
	run.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.must(run.Start())
	m.Cleanup(func() {
		_ = exec.Command(runsc[0], append(runsc[1:], "delete", "--force", "sandbox")...).Run()
		_ = run.Process.Kill()
		_ = run.Wait()
	})
	return func(argv ...string) ([]byte, error) {
		out, err := exec.CommandContext(m.Context(), runsc[0], append(append(runsc[1:], "exec", "sandbox"), argv...)...).Output()
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			err = fmt.Errorf("%w: %s", err, exit.Stderr)
		}
		return out, err
	}
}

// inPodNetwork runs a shell script in a pod's network namespace.
func (m *matrixBed) inPodNetwork(p *matrixPod, script string) {
	m.Helper()
	if out, err := exec.Command("nsenter", "--net="+host.NetnsPath(p.netns), "sh", "-ec", script).CombinedOutput(); err != nil {
		m.Fatalf("%s: %v: %s", script, err, out)
	}
}

// nestedNamespace returns a network namespace that a pod routes and masquerades.
func (m *matrixBed) nestedNamespace(p *matrixPod) string {
	name := p.netns + "-nested"
	m.must(exec.Command("ip", "netns", "add", name).Run())
	m.Cleanup(func() { m.must(exec.Command("ip", "netns", "delete", name).Run()) })
	m.inPodNetwork(p, strings.ReplaceAll(`ip link add inner type veth peer name eth0 netns NESTED
ip address add 192.168.77.1/24 dev inner && ip link set inner up
ip -n NESTED address add 192.168.77.2/24 dev eth0 && ip -n NESTED link set eth0 up
ip -n NESTED route add default via 192.168.77.1
echo 1 >/proc/sys/net/ipv4/ip_forward
nft 'table ip router { chain out { type nat hook postrouting priority srcnat; iifname inner masquerade; }; }'`, "NESTED", name))
	return name
}
