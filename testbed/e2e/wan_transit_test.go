package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/tunnel/transit"
)

const transitRTT = 80 * time.Millisecond

// downloads is bulk traffic between two pods.
type downloads struct {
	m     *mesh
	bytes atomic.Int64
	stop  func()
}

func (m *mesh) startDownloads(from, to *testbed.PodStatus, streams int) *downloads {
	m.Helper()
	d := &downloads{m: m}
	var conns []net.Conn
	for range streams {
		sender, receiver := m.connectPods(from, to)
		conns = append(conns, sender, receiver)
		go func() {
			for buf, err := make([]byte, 64<<10), error(nil); err == nil; {
				_, err = sender.Write(buf)
			}
		}()
		go func() { _, _ = io.Copy(d, receiver) }()
	}
	d.stop = func() {
		for _, conn := range conns {
			_ = conn.(*net.TCPConn).SetLinger(0)
			conn.Close()
		}
	}
	return d
}

func (d *downloads) Write(b []byte) (int, error) {
	d.bytes.Add(int64(len(b)))
	return len(b), nil
}

// mbits measures the throughput for some time.
func (d *downloads) mbits(length time.Duration) float64 {
	before := d.bytes.Load()
	began := time.Now()
	wait.Sleep(d.m.Context(), length)
	return float64(d.bytes.Load()-before) * 8 / 1e6 / time.Since(began).Seconds()
}

func (r *relayed) setDistance(d testbed.Distance) {
	r.Helper()
	d.RTT = transitRTT
	r.inject(r.bed.Delay(r.Context(), "east", "west", d))
}

// waitTransport waits until both pods' nodes use a transport for a reason.
func (r *relayed) waitTransport(transport, reason string) time.Duration {
	r.Helper()
	began := time.Now()
	for node, peer := range map[string]string{"east/node3": "west", "west/node3": "east"} {
		r.eventually(node+" uses "+transport+" because of "+reason, func() string {
			if p := r.transitOn(node).Peer(peer); p.Transport != transport || p.Reason != reason {
				return fmt.Sprintf("%+v", p)
			}
			return ""
		})
	}
	return time.Since(began)
}

// wantTransport checks that the transport does not change for some time.
func (r *relayed) wantTransport(transport string, length time.Duration) {
	r.Helper()
	for end := time.Now().Add(length); time.Now().Before(end) && wait.Sleep(r.Context(), 250*time.Millisecond); {
		if p := r.transitOn("west/node3").Peer("east"); p.Transport != transport {
			r.Fatalf("the transport is no longer %s: %+v", transport, p)
		}
	}
}

func TestTransitAvoidsLossyUDP(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	parallel(t)
	r := newRelayed(t, testbed.Options{Distance: testbed.Distance{RTT: transitRTT}})
	r.waitRedundant(transit.UDP)
	r.echo(r.west, r.east, newMarker())

	r.setDistance(testbed.Distance{Loss: 2})
	r.wantTransport(transit.UDP, 12*time.Second)
	r.waitPrinted("west/node3", "UDP loss", "peers", "east")

	r.setDistance(testbed.Distance{Loss: 20, Protocol: l4.UDP})
	promiseWithin(t, "the move to TCP", r.waitTransport(transit.TCP, transit.ReasonUDPLoss), 10*time.Second)
	r.waitPrinted("east/node3", "at a rate that TCP carried", "status", "--verbose")

	r.setDistance(testbed.Distance{})
	t.Logf("UDP returned after %s", r.waitTransport(transit.UDP, transit.ReasonPreferred))
}

func TestTransitAvoidsPolicedUDP(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Measures(t)
	parallel(t)
	r := newRelayed(t, testbed.Options{Distance: testbed.Distance{RTT: transitRTT, Rate: 50 * testbed.Mbit}})
	r.waitRedundant(transit.UDP)
	load := r.startDownloads(r.west, r.east, 4)
	r.wantTransport(transit.UDP, 8*time.Second) // The link is saturated.
	load.stop()

	r.command("west/router", "nft", "add table inet police; "+
		"add chain inet police forward { type filter hook forward priority -10; }; "+
		fmt.Sprintf("add rule inet police forward udp dport %d limit rate over 125 kbytes/second drop",
			r.balancerPort()))
	load = r.startDownloads(r.west, r.east, 1)
	promiseWithin(t, "the move to TCP", r.waitTransport(transit.TCP, transit.ReasonUDPPoliced), 10*time.Second)
	r.eventually("the download is faster than the policer", func() string {
		rate := load.mbits(2 * time.Second)
		t.Logf("%.1f Mbit/s", rate)
		if rate < 3 {
			return fmt.Sprintf("%.1f Mbit/s", rate)
		}
		return ""
	})
	load.stop()
	r.wantTransport(transit.TCP, 12*time.Second) // The idle policer drops nothing.

	r.command("west/router", "nft", "delete table inet police")
	t.Logf("UDP returned after %s", r.waitTransport(transit.UDP, transit.ReasonPreferred))
}

func (r *relayed) balancerPort() uint16 {
	r.Helper()
	return r.clusterState("east").Router.Balancer.Address.Port()
}

func (m *mesh) clusterState(name string) testbed.ClusterState {
	m.Helper()
	state, err := m.bed.State()
	m.inject(err)
	for _, c := range state.Clusters {
		if c.Name == name {
			return c
		}
	}
	m.Fatalf("there is no cluster %s", name)
	return testbed.ClusterState{}
}

// TestTransitSpeedWithLoss measures eight streams between two pods. From east,
// the load balancer terminates TCP and so does the congestion control.
func TestTransitSpeedWithLoss(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	parallel(t)
	r := newRelayed(t, testbed.Options{Distance: testbed.Distance{RTT: transitRTT, Rate: 50 * testbed.Mbit}})
	r.setDistance(testbed.Distance{Loss: 1, Rate: 50 * testbed.Mbit})
	measure := func(transport string, from, to *testbed.PodStatus) float64 {
		load := r.startDownloads(from, to, 8)
		defer load.stop()
		load.mbits(3 * time.Second)
		rate := load.mbits(max(*transitTime, 6*time.Second))
		t.Logf("over %s from %s: %.1f Mbit/s", transport, from.Cluster, rate)
		return rate
	}
	measure(transit.UDP, r.west, r.east)
	r.inject(r.bed.BlockUDP(t.Context(), "west", true))
	r.waitRedundant(transit.TCP)
	rate := measure(transit.TCP, r.west, r.east)
	measure(transit.TCP, r.east, r.west)
	available, err := os.ReadFile("/proc/sys/net/ipv4/tcp_available_congestion_control")
	r.inject(err)
	if strings.Contains(string(available), "bbr") && rate < 3 {
		t.Errorf("%.1f Mbit/s over TCP is what a loss-based congestion control gets", rate)
	}
}

// West's only way out is tinyproxy on its node3.
func TestTransitThroughAProxy(t *testing.T) {
	testenv.Release(t, testenv.Distance)
	testenv.Tools(t, "tinyproxy", "unshare")
	parallel(t)
	for name, perNode := range map[string]bool{"the agent connects": false, "the CA holder connects": true} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			r := &relayed{mesh: behindNAT(t, testbed.Options{
				Nodes: 3, NodeCredentials: perNode, SharedCredentials: []string{"east"},
				NATOf: map[string]testbed.NAT{"east": testbed.NATLoadBalancer, "west": testbed.NATDialOut},
			})}
			r.east, r.west = r.server("east", "node1", "shop"), r.server("west", "node1", "shop")
			const password = "s3cret"
			credentials := filepath.Join(r.bed.Dir(), "proxy-credentials")
			r.inject(os.WriteFile(credentials, []byte("mesh:wrong\n"), 0o600))
			r.forceProxy(password, credentials)

			err := r.bed.Connect(t.Context(), "east", "west")
			if err == nil || !strings.Contains(err.Error(), "rejected the user name or password") {
				t.Errorf("connecting with a wrong password: %v", err)
			}
			r.inject(os.WriteFile(credentials, []byte("mesh:"+password+"\n"), 0o600))
			r.connect("east", "west")
			r.talk(r.west, r.east)
			r.waitPrinted("west/node1", "4 connections, through a proxy", "peers", "east")

			said := r.command("west/node1", "sh", "-c", "clustermesh bundle --cpu-profile 0 --output - | tar -xzO")
			if !strings.Contains(said, credentials) || strings.Contains(said, password) {
				t.Error("want the file's name in the support bundle, and the password nowhere")
			}
		})
	}
}

// forceProxy starts the proxy, blocks all other traffic out of west, and restarts
// its agents with the proxy's address.
func (r *relayed) forceProxy(password, credentials string) {
	r.Helper()
	host := r.clusterState("west").Nodes[2].Address
	config := filepath.Join(r.bed.Dir(), "tinyproxy.conf")
	r.inject(os.WriteFile(config, fmt.Appendf(nil,
		"Port 3128\nListen %s\nTimeout 60\nMaxClients 200\nLogLevel Critical\nConnectPort %d\nBasicAuth mesh %s\n",
		host, r.balancerPort(), password), 0o600))
	ctx, cancel := context.WithCancel(context.Background())
	var proxy sync.WaitGroup
	proxy.Go(func() {
		// The load balancer's name is only in the test-bed's hosts file.
		script := `mount --bind "$0" /etc/hosts && exec tinyproxy -d -c "$1"`
		argv := []string{"unshare", "--mount", "sh", "-c", script, r.bed.Internals().Path("etc.hosts"), config}
		_, _ = r.bed.Exec(ctx, testbed.Target{Cluster: "west", Node: "node3"}, argv, testbed.Stdio{})
	})
	r.Cleanup(func() {
		cancel()
		proxy.Wait()
	})
	r.command("west/router", "nft", "add table inet egress; "+
		"add chain inet egress forward { type filter hook forward priority -10; }; "+
		fmt.Sprintf("add rule inet egress forward ct state new ip saddr != %s drop", host))
	for _, node := range r.nodesOf("west") {
		victim := testbed.Victim{Kind: "agent", Cluster: "west", Node: node}
		file := filepath.Join(r.bed.Dir(), "west", node, "agent.yaml")
		data, err := os.ReadFile(file)
		r.inject(err)
		var cfg agent.Config
		r.inject(yaml.Unmarshal(data, &cfg))
		cfg.Transit.Proxy = fmt.Sprintf("http://%s:3128", host)
		cfg.Transit.ProxyCredentialsFile = credentials
		data, err = yaml.Marshal(cfg)
		r.inject(err)
		r.inject(os.WriteFile(file, data, 0o600))
		r.kill(victim)
		r.start(victim)
	}
	r.waitHealthy("west")
}
