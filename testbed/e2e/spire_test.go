package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

const (
	spireDomain   = "corp.example"
	spireWorkload = "spiffe://" + spireDomain + "/billing"
)

const spireConfig = `
server {
  trust_domain = "` + spireDomain + `"
  bind_address = "127.0.0.1"
  bind_port = 8081
  socket_path = "%[1]s/api.sock"
  data_dir = "%[1]s"
  federation {
    bundle_endpoint {
      address = "%[2]s"
      port = 8443
      refresh_hint = "5s"
      profile "https_spiffe" {}
    }
  }
}
plugins {
  DataStore "sql" {
    plugin_data {
      database_type = "sqlite3"
      connection_string = "%[1]s/spire.db"
    }
  }
  KeyManager "memory" {
    plugin_data {}
  }
}
`

// spire is a SPIRE server on the machine of east's etcd.
type spire struct {
	*mesh
	program, dir string
	stop         func()
}

// buildSPIRE needs cgo, for SQLite. "go run" caches the linked program.
func buildSPIRE(t *testing.T) string {
	program := filepath.Join(t.TempDir(), "spire-server")
	cmd := exec.CommandContext(t.Context(),
		"go", "run", "-exec", "cp", "github.com/spiffe/spire/cmd/spire-server", program)
	cmd.Dir = "../thirdparty/spire"
	cmd.Env = append(os.Environ(), "CGO_ENABLED=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building SPIRE: %v\n%s", err, out)
	}
	return program
}

func startSPIRE(m *mesh, program string, at netip.Addr) *spire {
	s := &spire{mesh: m, program: program, dir: m.TempDir()}
	config := s.write("server.conf", fmt.Sprintf(spireConfig, s.dir, at))
	ctx, cancel := context.WithCancel(m.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		var log strings.Builder
		code, err := m.bed.Exec(ctx, testbed.Target{Cluster: "east"}, []string{program, "run", "-config", config},
			testbed.Stdio{Out: &log, Err: &log})
		if ctx.Err() == nil || m.Failed() {
			m.Logf("SPIRE exited with %d, %v:\n%s", code, err, &log)
		}
	}()
	s.stop = func() { cancel(); <-done }
	m.Cleanup(s.stop)
	s.retry("healthcheck")
	return s
}

func (s *spire) write(name, text string) string {
	file := filepath.Join(s.dir, name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		s.Fatal(err)
	}
	return file
}

// retry runs a command of SPIRE's CLI until it succeeds.
func (s *spire) retry(args ...string) (out string) {
	s.Helper()
	args = append(args, "-socketPath", filepath.Join(s.dir, "api.sock"))
	s.eventually("spire-server "+strings.Join(args, " "), func() string {
		text, err := exec.CommandContext(s.Context(), s.program, args...).CombinedOutput()
		out = string(text)
		if err != nil {
			return fmt.Sprint(err, ": ", out)
		}
		return ""
	})
	return out
}

// authority returns the first X.509 authority that a command prints.
func (s *spire) authority(command string) string {
	out := s.retry("localauthority", "x509", command)
	found := regexp.MustCompile(`Authority ID: (\S+)`).FindStringSubmatch(out)
	if found == nil {
		s.Fatalf("localauthority x509 %s prints no authority: %s", command, out)
	}
	return found[1]
}

// workload returns a client with a new SVID from SPIRE, which verifies the pod
// with the bundle that SPIRE has for the pod's trust domain.
func (s *spire) workload(app spiffeApp) (call func() string) {
	dir := s.TempDir()
	s.retry("x509", "mint", "-spiffeID", spireWorkload, "-write", dir)
	own, err := x509svid.Load(filepath.Join(dir, "svid.pem"), filepath.Join(dir, "key.pem"))
	if err != nil {
		s.Fatal(err)
	}
	pod := spiffeid.RequireFromString(app.id)
	bundle, err := x509bundle.Parse(pod.TrustDomain(), []byte(s.retry("bundle", "list", "-id", "spiffe://"+app.domain)))
	if err != nil {
		s.Fatal(err)
	}
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: tlsconfig.MTLSClientConfig(own, bundle, tlsconfig.AuthorizeID(pod)),
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			return s.bed.Internals().DialIn(ctx, app.netns, network, address)
		},
	}}
	return func() string {
		response, err := client.Get("https://" + netip.AddrPortFrom(app.ip, 8443).String())
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		if body, _ := io.ReadAll(response.Body); !strings.HasPrefix(string(body), "client="+spireWorkload+" ") {
			return "the pod responds: " + string(body)
		}
		return ""
	}
}

func TestSPIREFederation(t *testing.T) {
	testenv.Release(t, testenv.PKI)
	testenv.Tools(t, "gcc")
	program := buildSPIRE(t)
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{
		Nodes: 1, Unconnected: true, WorkloadIdentity: true, SVIDTTL: svidTTL,
	})}
	installSPIFFEApp(t, m.bed)
	east := mustState(t, m.bed).Clusters[0]
	s := startSPIRE(m, program, east.KVStore.Address)

	declaration, err := json.Marshal(map[string]any{"trustDomains": []map[string]string{{
		"name": spireDomain, "url": "https://" + netip.AddrPortFrom(east.KVStore.Address, 8443).String(),
		"profile": "https_spiffe", "endpointID": "spiffe://" + spireDomain + "/spire/server",
		"bundle": s.retry("bundle", "show", "-format", "spiffe"),
	}}})
	if err != nil {
		t.Fatal(err)
	}
	endpoint := netip.AddrPortFrom(east.Nodes[0].Address, 8444).String()
	domain := m.bed.TrustDomain("east")
	m.configure(identity.NodeName{Cluster: "east", Node: "node1"}, func(c *agent.Config) {
		c.WorkloadIdentity.FederationFile = s.write("federation.yaml", string(declaration))
		c.WorkloadIdentity.BundleEndpoint = endpoint
	})
	pod := m.pod(testbed.PodSpec{
		Cluster: "east", Node: "node1", Namespace: "shop", Name: "app", ReadyPort: 8080,
		Command: []string{filepath.Join(m.bed.BinDir(), "spiffeapp")},
		Env:     []string{"SPIFFE_ENDPOINT_SOCKET=tcp://" + netip.AddrPortFrom(east.Nodes[0].Address, 7967).String()},
	})
	app := spiffeApp{
		cluster: "east", domain: domain, id: "spiffe://" + domain + "/ns/shop/sa/default",
		ip: pod.Address, netns: m.bed.Internals().PodNS("east", "app"),
	}
	wantSPIRERoots := func(n int) {
		t.Helper()
		m.eventually(fmt.Sprint(n, " of SPIRE's roots in the pod"), func() string {
			got := spiffePair{T: t, bed: m.bed}.ask(app, "/bundles")
			if !strings.Contains(got, fmt.Sprint(spireDomain, "=", n)) {
				return "the pod has " + got
			}
			return ""
		})
	}

	ours := s.write("east.json", m.command("east/node1", "clustermesh", "svid", "bundle", "--format", "spiffe"))
	s.retry("federation", "create", "-trustDomain", domain, "-bundleEndpointURL", "https://"+endpoint,
		"-bundleEndpointProfile", "https_spiffe", "-endpointSpiffeID", "spiffe://"+domain+"/causeway/bundle-endpoint",
		"-trustDomainBundlePath", ours, "-trustDomainBundleFormat", "spiffe")
	s.retry("federation", "refresh", "-id", "spiffe://"+domain) // It fails unless SPIRE's poll succeeds.
	wantSPIRERoots(1)
	m.wantPrinted(m.command("east/node1", "clustermesh", "svid", "list"), spireDomain)
	before := s.workload(app)
	m.eventually("mTLS with SPIRE's first CA", before)

	old := s.authority("show")
	next := s.authority("prepare")
	wantSPIRERoots(2)
	s.retry("localauthority", "x509", "activate", "-authorityID", next)
	after := s.workload(app)
	m.eventually("mTLS with SPIRE's second CA", after)
	s.retry("localauthority", "x509", "taint", "-authorityID", old)
	s.retry("localauthority", "x509", "revoke", "-authorityID", old)
	wantSPIRERoots(1)
	m.eventually("the rejection of the revoked CA", func() string {
		if before() == "" {
			return "the pod still accepts it"
		}
		return ""
	})

	s.stop()
	victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	m.kill(victim)
	m.start(victim)
	m.eventually("the failure in svid list", func() string {
		out := m.command("east/node1", "clustermesh", "svid", "list")
		if !strings.Contains(out, "federation with "+spireDomain+" fails") {
			return "it prints " + out
		}
		return ""
	})
	wantSPIRERoots(1)
	m.eventually("mTLS while SPIRE is down", after)
}
