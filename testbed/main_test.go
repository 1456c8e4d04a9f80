package testbed

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"sigs.k8s.io/yaml"

	"causeway/agent"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	etcdserver "causeway/kvstore/server"
	"causeway/observe/api"
	"causeway/testbed/internal/bedtest"
)

// The test binary acts as its beds' clustermesh, with real etcd and fake agents.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "kvstore":
			os.Exit(report(runTestKVStore(flags(os.Args[2:]))))
		case "agent":
			os.Exit(report(runFakeAgent(flags(os.Args[2:])["config"])))
		case "serve":
			ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
			defer stop()
			os.Exit(report(Serve(ctx, os.Args[2], os.Args[3], nil)))
		case "testbed": // delay-line SOCKET
			os.Exit(report(ServeDelayLine(context.Background(), os.Args[3])))
		case "here":
			socket, _ := SocketHere()
			fmt.Print(socket)
			os.Exit(0)
		case "up":
			_, err := Up(context.Background(), Options{Dir: os.Args[2], Clusters: []string{"east", "west"}, Nodes: 2, Unconnected: true})
			os.Exit(report(err))
		}
	}
	bedtest.SaveCPU()
	goleak.VerifyTestMain(m)
}

var dirs = bedtest.Dirs{Clean: Clean, Leftovers: Leftovers}

func report(err error) int {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func flags(args []string) map[string]string {
	m := map[string]string{}
	for i := 0; i+1 < len(args); i += 2 {
		m[strings.TrimPrefix(args[i], "--")] = args[i+1]
	}
	return m
}

func runTestKVStore(f map[string]string) error {
	host, _, err := net.SplitHostPort(f["listen-client"])
	if err != nil {
		return err
	}
	if _, err := pki.Ensure(f["pki"], f["cluster"], []string{host}, time.Now()); err != nil {
		return err
	}
	file := func(name string) string { return filepath.Join(f["pki"], name) }
	return etcdserver.Serve(context.Background(), etcdserver.Config{
		DataDir: f["data-dir"], ListenClient: f["listen-client"], CAFile: file("ca.crt"), CertFile: file("server.crt"), KeyFile: file("server.key"), UnsafeNoFsync: true,
	})
}

// fakeServicesSuffix is appended to a fake agent's socket path to name the file with
// its services.
const fakeServicesSuffix = ".services"

// runFakeAgent serves the API of a healthy agent. It rejects endpoints with the label
// "refuse".
func runFakeAgent(config string) error {
	b, err := os.ReadFile(config)
	if err != nil {
		return err
	}
	var cfg agent.Config
	if err := yaml.UnmarshalStrict(b, &cfg); err != nil {
		return err
	}
	status := api.Status{OK: true, Cluster: cfg.Cluster.Name, Node: cfg.Node.Name, Stores: []api.Store{{Cluster: cfg.Cluster.Name, Synced: true}}}
	next := cfg.Node.PodCIDRs[0].Addr().Next()
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+api.PathStatus, func(w http.ResponseWriter, r *http.Request) { answer(w, 200, status) })
	mux.HandleFunc("POST "+api.PathEndpoints, func(w http.ResponseWriter, r *http.Request) {
		var req api.EndpointRequest
		_ = json.NewDecoder(r.Body).Decode(&req)
		if req.Labels["refuse"] != "" {
			answer(w, 400, api.Error{Message: "refused as asked"})
			return
		}
		next = next.Next()
		answer(w, 200, api.Endpoint{Namespace: req.Namespace, Name: req.Name, Address: next, State: req.State})
	})
	mux.HandleFunc(api.PathEndpoints+"/", func(w http.ResponseWriter, r *http.Request) {
		fmt.Println(r.Method, r.URL.Path)
		answer(w, 200, api.Endpoint{})
	})
	mux.HandleFunc("GET "+api.PathServices, func(w http.ResponseWriter, r *http.Request) {
		services, _ := os.ReadFile(cfg.Socket + fakeServicesSuffix)
		answer(w, 200, json.RawMessage(cmp.Or(string(services), "[]")))
	})
	ln, err := net.Listen("unix", cfg.Socket)
	if err != nil {
		return err
	}
	return http.Serve(ln, mux)
}

func answer(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(v)
}

func mustUp(t *testing.T, o Options) *Bed {
	t.Helper()
	testenv.Bed(t)
	if o.Dir == "" {
		o.Dir = dirs.New(t)
	}
	if o.Clusters == nil {
		o.Clusters = []string{"east", "west"}
	}
	if o.Nodes == 0 {
		o.Nodes = 2
	}
	// A fake agent cannot connect to peers.
	o.Unconnected = o.Unconnected || o.Binary == ""
	b, err := Up(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	bedtest.KeepLogs(t, b.Dir())
	return b
}

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }
