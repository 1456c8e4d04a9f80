package proxy

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv"
	"causeway/internal/unroot"
	"causeway/lb/l7"
	"causeway/lb/routing"
)

// Subcommands of the test binary. A confined proxy loses its environment.
const inPod, confined = "in-pod", "confined"

const (
	accountToken = "/run/secrets/kubernetes.io/serviceaccount/token"
	nodeAPIToken = "/run/secrets/causeway.io/token"
	collectorKey = "/run/secrets/collector/tls.key"
	collectorCA  = "/run/secrets/collector/ca.crt"
	privateCA    = "/run/ca.crt"
)

// enterPod starts the proxy in a mount namespace with the files of an agent's pod.
func enterPod() error {
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll("/run", 0o755), unix.Mount("run", "/run", "tmpfs", 0, "mode=755")); err != nil {
		return err
	}
	modes := map[string]os.FileMode{
		accountToken: 0o644, nodeAPIToken: 0o644, collectorKey: 0o600, collectorCA: 0o600, privateCA: 0o600,
	}
	for path, mode := range modes {
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755),
			os.WriteFile(path, []byte(path), mode)); err != nil {
			return err
		}
	}
	os.Args[1] = confined
	return syscall.Exec("/proc/self/exe", os.Args, os.Environ())
}

// runConfinedProxy runs the proxy as "clustermesh proxy" does, and logs which
// files it can read.
func runConfinedProxy() error {
	var cfg l7.Config
	flags := flag.NewFlagSet("proxy", flag.ExitOnError)
	flags.BoolVar(&cfg.Gateway, "gateway", false, "")
	flags.StringVar(&cfg.Agent, "agent", "", "")
	flags.StringVar(&cfg.Admin, "admin", "", "")
	flags.StringVar(&cfg.OTLP, "otlp", "", "")
	flags.StringVar(&cfg.OTLPCAFile, "otlp-ca", "", "")
	flags.String("otlp-ca-digest", "", "")
	listeners := flags.Int("listeners", 0, "")
	flags.Parse(os.Args[2:])
	if !unroot.Restarted() {
		cfg.Version = os.Getenv(envProxyVersion)
		for i := range *listeners {
			l, err := listenerOf(3 + i)
			if err != nil {
				return err
			}
			cfg.Listeners = append(cfg.Listeners, l)
		}
	}
	cfg.Confine = func() error {
		if !cfg.Gateway { // As it does for TLS inspection.
			if err := errors.Join(os.Chdir(filepath.Dir(cfg.Agent)), unroot.Switch(routing.ProxyUID)); err != nil {
				return err
			}
		}
		for _, path := range []string{
			accountToken, nodeAPIToken, os.Getenv("OTEL_EXPORTER_OTLP_CLIENT_KEY"), os.Getenv("SSL_CERT_FILE"),
			os.Getenv("CAUSEWAY_PROXY_OTLP_CA"),
		} {
			if content, err := os.ReadFile(path); err == nil {
				fmt.Printf("read %s\n", content)
			}
		}
		return nil
	}
	return l7.RunConfined(context.Background(), cfg)
}

// serveEmptyFeed returns the socket of a feed without any rows.
func serveEmptyFeed(t *testing.T, dir string) string {
	listener, err := ListenGatewayFeed(GatewayFeedSocket(dir))
	if err != nil {
		t.Fatal(err)
	}
	feed := func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, `[{"reset":true},{"synced":true}]`)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(feed)}}
	server.Start()
	t.Cleanup(server.Close)
	return GatewayFeedSocket(dir)
}

func readLines(t *testing.T, path, separator string) (lines []string) {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(content), separator) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return lines
}

func wantConfined(t *testing.T, s *supervised, pid int) {
	t.Helper()
	expect := func(where string, lines []string, line string, want bool) {
		t.Helper()
		if slices.Contains(lines, line) != want {
			t.Errorf("%s has %q: %t, want %t", where, line, !want, want)
		}
	}
	tracing := s.cfg.OTLP != ""
	log := readLines(t, s.LogFile(), "\n")
	readable := map[string]bool{
		accountToken: false, nodeAPIToken: false, collectorKey: tracing, collectorCA: tracing, privateCA: true,
	}
	for path, want := range readable {
		expect("the log", log, "read "+path, want)
	}
	env := readLines(t, fmt.Sprintf("/proc/%d/environ", pid), "\x00")
	for pair, want := range map[string]bool{
		"TOKEN=secret": false, "OTEL_EXPORTER_OTLP_LOGS_HEADERS=a=b": false, "RES_OPTIONS=ndots:1": true,
		"OTEL_EXPORTER_OTLP_HEADERS=a=b": tracing, "NO_PROXY=*": tracing,
	} {
		expect("the environment", env, pair, want)
	}
	ids := strings.Repeat(fmt.Sprint(" ", routing.ProxyUID), 4)
	want := []string{"Uid:" + ids, "Gid:" + ids, "Groups:", "NoNewPrivs: 1"}
	if s.cfg.Gateway {
		for _, set := range []string{"Inh", "Prm", "Eff", "Bnd", "Amb"} {
			want = append(want, "Cap"+set+": 0000000000000000")
		}
	}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	if len(threads) < 2 {
		t.Fatalf("the process has the threads %v", threads)
	}
	for _, thread := range threads {
		status := readLines(t, thread, "\n")
		for _, line := range want {
			expect(thread, status, line, true)
		}
	}
}

func TestProxiesAreConfined(t *testing.T) {
	testenv.Root(t)
	// Without requests there are no spans, so nothing is sent to it.
	collector, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { collector.Close() })
	for _, test := range []struct {
		name    string
		gateway bool
		otlp    string
	}{{"gateway", true, ""}, {"tracing", true, collector.Addr().String()}, {"pods", false, ""}} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			feed := serveEmptyFeed(t, dir)
			configure := func(c *Config) {
				c.Command = []string{os.Args[0], inPod}
				c.Agent = feed
				c.Gateway = test.gateway
				c.OTLP = test.otlp
				c.OTLPCAFile = collectorCA
				c.env = append(c.env, "TOKEN=secret", "RES_OPTIONS=ndots:1", "NO_PROXY=*", "SSL_CERT_FILE="+privateCA,
					"OTEL_EXPORTER_OTLP_HEADERS=a=b", "OTEL_EXPORTER_OTLP_LOGS_HEADERS=a=b",
					"OTEL_EXPORTER_OTLP_CLIENT_KEY="+collectorKey)
			}
			s := supervise(t, dir, "v1", configure)
			first := s.serving(t)
			at := s.path.address()
			wantConfined(t, s, first)
			if got := s.snapshot().current.snapshot().Version; got != "v1" {
				t.Errorf("the proxy reports the version %q", got)
			}

			s.stop()
			s = supervise(t, dir, "v1", configure)
			if pid := s.serving(t); pid != first {
				t.Fatalf("the next agent uses process %d instead of adopting %d", pid, first)
			}
			if err := s.Upgrade(t.Context()); err != nil {
				t.Fatal(err)
			}
			wantConfined(t, s, s.serving(t, first))
			tabletest.Eventually(t, "the old proxy exits", func() bool { return len(s.snapshot().retiring) == 0 })
			// The new proxy accepts from the same listener, and closes a connection
			// that belongs to no Service or Gateway.
			if _, _, err := connect(t, at); err == nil || os.IsTimeout(err) || errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("a connection after the upgrade ended with %v", err)
			}
		})
	}
}
