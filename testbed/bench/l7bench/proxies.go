package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// proxy is a running proxy. The address of an unsupported protocol is empty.
type proxy struct {
	name, http1, grpc string
	pid               int
}

// byLatency names our proxy with least_latency instead of round_robin.
const byLatency = "ours+lat"

// killWithParent makes the kernel kill a child when the main thread exits, even on SIGKILL.
var killWithParent = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

// command is how a proxy is started.
type command struct {
	proxy
	args []string
}

// start launches the proxies that are compared without TLS and routes.
func start(ctx context.Context, dir string, o options) (proxies []proxy, stop func(), err error) {
	haproxy := filepath.Join(dir, haproxyFile)
	nginx := filepath.Join(dir, nginxFile)
	ours := filepath.Join(dir, oursFile)
	flows := filepath.Join(dir, "flows.ndjson")
	admin := filepath.Join(dir, "admin.sock")
	latency := filepath.Join(dir, "latency.ndjson")
	latencyConf := strings.ReplaceAll(oursConf(latencyHTTP1, latencyGRPC, false), "round_robin", "least_latency")
	self, err := os.Executable()
	err = errors.Join(err, os.WriteFile(latency, []byte(latencyConf), 0o600),
		os.WriteFile(haproxy, []byte(haproxyConf), 0o600),
		os.WriteFile(nginx, []byte(strings.ReplaceAll(nginxConf, "DIR", dir)), 0o600),
		os.WriteFile(ours, []byte(oursConf(oursHTTP1, oursGRPC, false)), 0o600),
		os.WriteFile(flows, []byte(oursConf(flowsHTTP1, flowsGRPC, true)), 0o600))
	if err != nil {
		return nil, func() {}, err
	}
	all := []command{
		{proxy{"haproxy", haproxyHTTP1, haproxyGRPC, 0}, []string{"haproxy", "-q", "-db", "-f", haproxy}},
		{proxy{"nginx", nginxHTTP1, nginxGRPC, 0}, []string{"nginx", "-c", nginx}},
		{proxy{"net/http", netHTTPHTTP1, "", 0}, []string{self, "-role", "net-http"}},
	}
	if o.program != "" {
		// Run ours between its competitors, so that their measurements are close in time.
		all = slices.Insert(all, 1, command{proxy{"ours", oursHTTP1, oursGRPC, 0}, []string{o.program, "proxy", "--standalone", ours, "--log-level", "warn"}})
		all = slices.Insert(all, 3, command{
			proxy{withFlows, flowsHTTP1, flowsGRPC, 0},
			[]string{o.program, "proxy", "--standalone", flows, "--admin", admin, "--log-level", "warn"},
		})
		all = slices.Insert(all, 2, command{
			proxy{byLatency, latencyHTTP1, latencyGRPC, 0},
			[]string{o.program, "proxy", "--standalone", latency, "--log-level", "warn"},
		})
	}
	if o.command != "" {
		all = append(all, command{proxy{"other", otherHTTP1, "", 0}, strings.Fields(o.command)})
	}
	proxies, stop, err = launch(ctx, dir, all)
	if err == nil && o.program != "" {
		err = drainRecords(ctx, admin)
	}
	return proxies, stop, err
}

// launch runs the backends and the proxies; stop ends and reaps them, and is to be called after an error too.
func launch(ctx context.Context, dir string, all []command) (proxies []proxy, stop func(), err error) {
	var running []*exec.Cmd
	stop = func() {
		for _, c := range running {
			_ = c.Process.Kill() // it may have ended by itself
			_ = c.Wait()
		}
	}
	run := func(cpu string, args ...string) (int, error) {
		c := exec.CommandContext(ctx, "taskset", append([]string{"-c", cpu}, args...)...)
		c.Env = append(os.Environ(), "GOMAXPROCS=1")
		c.SysProcAttr = killWithParent
		c.Stderr = os.Stderr
		if err := c.Start(); err != nil {
			return 0, err
		}
		running = append(running, c)
		return c.Process.Pid, nil // taskset becomes the command
	}
	for _, tool := range []string{"haproxy", "nginx"} {
		used := slices.ContainsFunc(all, func(c command) bool { return c.name == tool })
		if _, err := exec.LookPath(tool); used && err != nil {
			return nil, stop, fmt.Errorf("%s is missing: apt-get install --no-install-recommends haproxy nginx-light", tool)
		}
	}
	self, err := os.Executable()
	if err != nil {
		return nil, stop, err
	}
	if said, err := exec.CommandContext(ctx, "haproxy", "-c", "-f", filepath.Join(dir, haproxyFile)).CombinedOutput(); err != nil { // with -q it would print no error
		return nil, stop, fmt.Errorf("haproxy -c: %w\n%s", err, said)
	}
	if _, err := run("1", self, "-role", "backend"); err != nil {
		return nil, stop, err
	}
	ends := []string{http1Backends[1], grpcBackends[1]}
	for _, w := range all {
		if w.pid, err = run("0", w.args...); err != nil {
			return nil, stop, fmt.Errorf("%s: %w", w.name, err)
		}
		proxies = append(proxies, w.proxy)
		ends = append(ends, w.http1)
		if w.grpc != "" {
			ends = append(ends, w.grpc)
		}
	}
	for _, address := range ends {
		if err := listening(ctx, address); err != nil {
			return nil, stop, err
		}
	}
	return proxies, stop, nil
}

// listening waits until address accepts connections.
func listening(ctx context.Context, address string) error {
	for until := time.Now().Add(time.Minute); ; {
		c, err := net.DialTimeout("tcp", address, time.Second)
		if err == nil {
			return c.Close()
		}
		if time.Now().After(until) || ctx.Err() != nil {
			return fmt.Errorf("nothing listens at %s, or something else has its port: %w", address, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// netHTTP is a reverse proxy of the standard library, for scale.
func netHTTP() error {
	var next atomic.Uint64
	return http.ListenAndServe(netHTTPHTTP1, &httputil.ReverseProxy{
		Transport: &http.Transport{MaxIdleConnsPerHost: 128, DisableCompression: true},
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: http1Backends[next.Add(1)%2]})
		},
	})
}
