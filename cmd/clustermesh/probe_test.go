//go:build linux && !client

package main

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/observe/api"
)

// runProbe runs this test binary as the kubelet runs the real one.
func runProbe(t *testing.T, socket string, args ...string) (output string, ok bool) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), "CAUSEWAY_SOCKET="+socket, "GODEBUG=inittrace=1")
	out, err := cmd.CombinedOutput()
	for _, heavy := range []string{
		"init k8s.io/api/", "init k8s.io/apimachinery/pkg/apis/", "init k8s.io/apimachinery/pkg/runtime",
		"init github.com/envoyproxy", "init go.etcd.io/etcd/api",
	} {
		if strings.Contains(string(out), heavy) {
			t.Errorf("the probe runs after %s…", heavy)
		}
	}
	_, output, _ = strings.Cut(string(out), "error: ")
	return strings.TrimSpace(output), err == nil
}

func listenUnix(t *testing.T, socket string) net.Listener {
	t.Helper()
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func TestAgentProbe(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	if output, ok := runProbe(t, socket, "probe", "agent"); ok || !strings.Contains(output, "does not respond at "+socket) {
		t.Errorf("without an agent: %q", output)
	}
	var works atomic.Bool
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !works.Load() || r.URL.Path != api.PathNodes {
			w.WriteHeader(http.StatusServiceUnavailable)
			_ = json.NewEncoder(w).Encode(api.Error{Message: "the agent has failed: no BTF"})
		}
	})}
	go server.Serve(listenUnix(t, socket))
	defer server.Close()
	if output, ok := runProbe(t, socket, "probe", "agent"); ok || output != "the agent has failed: no BTF" {
		t.Errorf("with a failed agent: %q", output)
	}
	works.Store(true)
	if output, ok := runProbe(t, socket, "probe", "agent"); !ok {
		t.Errorf("with a working agent: %q", output)
	}
}

func TestControllerProbe(t *testing.T) {
	for response, want := range map[string]string{"ready": "", "no etcd": "the controller is not ready: no etcd"} {
		socket := filepath.Join(t.TempDir(), "s")
		l := listenUnix(t, socket)
		go func() {
			if conn, err := l.Accept(); err == nil {
				io.WriteString(conn, response)
				conn.Close()
			}
		}()
		if output, ok := runProbe(t, "", "probe", "controller", socket); ok != (want == "") || output != want {
			t.Errorf("after %q: %q, success %t", response, output, ok)
		}
	}
}

// The installed probes are cheap, and are valid commands.
func TestInstalledProbes(t *testing.T) {
	o := options.Options{ClusterName: "east"}
	o.SetDefaults()
	objects, err := install.Objects(o)
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(objects)
	probes := regexp.MustCompile(`"readinessProbe":\{"exec":\{"command":\["/clustermesh","(.*?)"]`).FindAllSubmatch(text, -1)
	if err != nil || len(probes) != 2 {
		t.Fatalf("%d probes, want the agent's and the controller's: %v", len(probes), err)
	}
	for _, probe := range probes {
		args := strings.Split(string(probe[1]), `","`)
		if output, ok := runProbe(t, filepath.Join(t.TempDir(), "s"), args...); ok || output == "" {
			t.Errorf("%q without a server: %q", args, output)
		}
		root, _ := newRootCommand(&cli.Env{})
		if cmd, flags, err := root.Find(args); err != nil || cmd.ParseFlags(flags) != nil {
			t.Errorf("%q is not a command", args)
		}
	}
}
