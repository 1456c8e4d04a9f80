//go:build linux

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"causeway/internal/dev/testenv/port"
	"causeway/kvstore/server"
)

// etcdEnv makes this program an etcd server. Its value is an etcdConfig.
const etcdEnv = "CAUSEWAY_FANIN_ETCD"

type etcdConfig struct{ PKI, Data, Client, Metrics string }

func serveEtcd(ctx context.Context, config string) error {
	var c etcdConfig
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		return err
	}
	return server.Serve(ctx, server.Config{
		DataDir: c.Data, ListenClient: c.Client, ListenHealth: c.Metrics, LogLevel: "error",
		CAFile: filepath.Join(c.PKI, "ca.crt"), CertFile: filepath.Join(c.PKI, "server.crt"), KeyFile: filepath.Join(c.PKI, "server.key"),
		// The etcds share one disk, whose latency is not under test.
		UnsafeNoFsync: true, Ready: func(net.Addr) { fmt.Println("ready") },
	})
}

type etcdProcess struct {
	etcdConfig
	cmd *exec.Cmd
}

func startEtcd(pki, data string) (*etcdProcess, error) {
	p := &etcdProcess{PKI: pki, Data: data}
	for _, address := range []*string{&p.Client, &p.Metrics} {
		reserved, release, err := port.Hold()
		if err != nil {
			return nil, err
		}
		defer release() // etcd listens by then
		*address = reserved
	}
	config, err := json.Marshal(p.etcdConfig)
	if err != nil {
		return nil, err
	}
	p.cmd = exec.Command("/proc/self/exe")
	p.cmd.Env = append(os.Environ(), etcdEnv+"="+string(config))
	p.cmd.Stderr = os.Stderr
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		p.stop()
		return nil, fmt.Errorf("etcd did not start: %w", err)
	}
	return p, nil
}

func (p *etcdProcess) stop() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}

// sample holds counters, summed over all etcds.
type sample struct {
	at                           time.Time
	watchers, requests, cpu, rss float64
	wan                          int64
	ownCPU                       time.Duration
}

// addTo adds the etcd's own metrics to a sample.
func (p *etcdProcess) addTo(s *sample) error {
	resp, err := http.Get("http://" + p.Metrics + "/metrics")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	sums := map[string]*float64{
		"etcd_debugging_mvcc_watcher_total": &s.watchers, "grpc_server_started_total": &s.requests,
		"process_cpu_seconds_total": &s.cpu, "process_resident_memory_bytes": &s.rss,
	}
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		line := lines.Text()
		if sum := sums[line[:max(strings.IndexAny(line, "{ "), 0)]]; sum != nil {
			value, err := strconv.ParseFloat(line[strings.LastIndex(line, " ")+1:], 64)
			if err != nil {
				return err
			}
			*sum += value
		}
	}
	return lines.Err()
}
