package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"causeway/testbed"
)

// exposeBed has a client pod in east. The nodes of west are the hosts with servers.
type exposeBed struct{ *mesh }

const exposeClient, firstHost, secondHost = "east/pod:client", "west/node1", "west/node2"

func newExposeBed(t *testing.T, o testbed.Options) exposeBed {
	m := exposeBed{&mesh{T: t, bed: mustUp(t, o)}}
	m.idlePod("client")
	return m
}

func (m exposeBed) idlePod(name string) {
	m.pod(testbed.PodSpec{
		Cluster: "east", Node: "node1", Name: name, Labels: map[string]string{"app": name}, Command: []string{"sleep", "infinity"},
	})
}

func (m exposeBed) step(name string, f func(exposeBed)) {
	m.Run(name, func(t *testing.T) { f(exposeBed{&mesh{T: t, bed: m.bed, shop: m.shop}}) })
}

// sh runs a command line that must succeed and print the parts.
func (m exposeBed) sh(target, line string, parts ...string) string {
	m.Helper()
	out := m.command(target, "sh", "-ec", line)
	m.wantPrinted(out, parts...)
	return out
}

// until repeats a command line until it prints a text.
func (m exposeBed) until(target, line, text string) {
	m.Helper()
	m.awaitText(line+" on "+target, func() string {
		out, _ := run(m.T, m.bed, target, "sh", "-c", line)
		return out
	}, text)
}

// daemon runs a server on a host until the test ends, and waits for its TCP port.
func (m exposeBed) daemon(node, listen, line string) (signal func(syscall.Signal)) {
	m.Helper()
	at, err := testbed.ParseTarget(node)
	m.inject(err)
	file := filepath.Join(m.TempDir(), "pid")
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = m.bed.Exec(context.Background(), at, []string{"sh", "-c", "echo $$ >" + file + "; exec " + line}, testbed.Stdio{})
	}()
	signal = func(s syscall.Signal) {
		text, _ := os.ReadFile(file)
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		select {
		case <-done:
		default:
			if err == nil && syscall.Kill(pid, s) == nil && (s == syscall.SIGKILL || s == syscall.SIGTERM) {
				<-done
			}
		}
	}
	m.Cleanup(func() { signal(syscall.SIGKILL) })
	m.until(node, "ss -ltn", listen+" ")
	return signal
}

// serveOn runs the test-bed's HTTP and UDP server on a host.
func (m exposeBed) serveOn(node, listen, name string) (signal func(syscall.Signal)) {
	m.Helper()
	return m.daemon(node, listen, "clustermesh testbed serve --name "+name+" --listen "+listen)
}

// nginx returns the command line of an nginx on port 8080.
func (m exposeBed) nginx(name string) string {
	dir := m.TempDir()
	config := fmt.Sprintf(`daemon off; master_process off; user root; pid nginx.pid; events {}
http {
  access_log off;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
  keepalive_requests 1000000; keepalive_timeout 1h;
  server { listen 8080; listen [::]:8080; add_header %s %s; return 200 "%[2]s\n"; }
}`, testbed.ServedByHeader, name)
	m.inject(os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(config), 0o644))
	return "nginx -e error.log -c nginx.conf -p " + dir
}

// meshIP returns the IP of a host's first exposed server.
func (m exposeBed) meshIP(node string) netip.Addr {
	m.Helper()
	cluster, name, _ := strings.Cut(node, "/")
	client := m.bed.Client(cluster, name)
	defer client.Close()
	all, err := client.HostServices(m.Context())
	if err != nil || len(all) == 0 || len(all[0].IPs) == 0 {
		m.Fatalf("%s exposes %+v: %v", node, all, err)
	}
	return all[0].IPs[0]
}

// awaitBackend waits until the client's node does or does not use a backend.
func (m exposeBed) awaitBackend(ip netip.Addr, want bool) {
	m.Helper()
	client := m.bed.Client("east", "node1")
	defer client.Close()
	m.eventually(fmt.Sprintf("%s is a backend: %t", ip, want), func() string {
		frontends, err := client.BPFLB(m.Context())
		var used []string
		for _, f := range frontends {
			for _, b := range f.Backends {
				used = append(used, b.Address)
			}
		}
		if err != nil || slices.Contains(used, ip.String()) != want {
			return fmt.Sprint(used, err)
		}
		return ""
	})
}

// curlLine fetches a URL, and prints curl's exit code: 7 if refused, 28 after a timeout.
func curlLine(url string) string { return "curl -sg -m 2 " + url + `; echo "exit $?."` }
