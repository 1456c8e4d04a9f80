//go:build linux

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

const (
	// waitTimeout bounds every wait.
	waitTimeout = 2 * time.Minute
	// changePause separates two changes, because all agents share this machine's CPUs.
	changePause = 50 * time.Millisecond
)

type mesh struct {
	options
	ctx      context.Context
	cancel   context.CancelCauseFunc
	running  sync.WaitGroup
	tls      *tls.Config
	clusters []*cluster
	// wan counts the bytes between agents and other clusters' etcds.
	wan atomic.Int64
	// change is the one that is being measured.
	change atomic.Pointer[change]
}

type cluster struct {
	identity.ClusterInfo
	etcd   *etcdProcess
	writer kvstore.Store
	agents []*agent
}

// change collects how long an entry takes to reach each agent of other clusters.
type change struct {
	key     string
	begun   time.Time
	arrived chan time.Duration
}

func newMesh(ctx context.Context, o options, dir string) (*mesh, error) {
	m := &mesh{options: o}
	m.ctx, m.cancel = context.WithCancelCause(ctx)
	certs := filepath.Join(dir, "pki")
	authority, err := pki.Ensure(certs, "bench", []string{"127.0.0.1"}, time.Now())
	if err != nil {
		return m, err
	}
	cert, err := tls.LoadX509KeyPair(filepath.Join(certs, "server.crt"), filepath.Join(certs, "server.key"))
	if err != nil {
		return m, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(authority.Cert)
	m.tls = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, RootCAs: roots, ClientCAs: roots, ClientAuth: tls.RequireAndVerifyClientCert}
	for id := 1; id <= o.clusters; id++ {
		c := &cluster{
			Name: fmt.Sprint("cluster", id), ID: identity.ClusterID(id), Version: "1",
			PodCIDRs:     []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.%d.0.0/16", id))},
			ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("100.%d.0.0/16", 64+id))}}
		if c.etcd, err = startEtcd(certs, filepath.Join(dir, c.Name)); err != nil {
			return m, err
		}
		m.clusters = append(m.clusters, c)
		if c.writer, err = etcd.Dial(m.ctx, m.storeConfig(c)); err != nil {
			return m, err
		}
		if err := c.writer.Put(ctx, identity.ClusterKey, identity.EncodeCluster(c.ClusterInfo)); err != nil {
			return m, err
		}
		for i := range o.nodes {
			a, err := m.newAgent(c, i)
			if err != nil {
				return m, err
			}
			c.agents = append(c.agents, a)
		}
	}
	return m, nil
}

func (m *mesh) storeConfig(c *cluster) etcd.Config {
	return etcd.Config{Endpoints: []string{c.etcd.Client}, TLS: m.tls, RequestTimeout: waitTimeout}
}

func (m *mesh) close() {
	m.cancel(nil)
	for _, c := range m.clusters {
		c.etcd.stop()
	}
	m.running.Wait()
}

// spawn runs a task until the mesh is closed. Its failure ends the benchmark.
func (m *mesh) spawn(task func(context.Context) error) {
	m.running.Go(func() {
		if err := task(m.ctx); err != nil {
			m.cancel(err)
		}
	})
}

// dialWAN connects to another cluster's etcd.
func (m *mesh) dialWAN(ctx context.Context, address string) (net.Conn, error) {
	conn, err := etcd.NewDialer().DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return countingConn{conn, &m.wan}, nil
}

type countingConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c countingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (m *mesh) pause(d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-m.ctx.Done():
		return context.Cause(m.ctx)
	}
}

func (m *mesh) await(what string, done func() bool) error {
	for begun := time.Now(); !done(); {
		if time.Since(begun) > waitTimeout {
			return fmt.Errorf("not within %s: %s", waitTimeout, what)
		}
		if err := m.pause(5 * time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// startAgents starts one agent per cluster at a time, as a rollout does. All can
// act as proxies from the start, as the nodes of a running cluster can.
func (m *mesh) startAgents() error {
	for _, c := range m.clusters {
		for _, a := range c.agents {
			if err := a.connect(); err != nil {
				return err
			}
		}
	}
	for i := range m.nodes {
		for _, c := range m.clusters {
			if err := c.agents[i].start(); err != nil {
				return err
			}
		}
		for _, c := range m.clusters {
			if err := m.await("an agent syncs", c.agents[i].synced); err != nil {
				return err
			}
		}
	}
	return nil
}

// settle waits for the end of what only follows a start.
func (m *mesh) settle() error {
	for _, c := range m.clusters {
		for _, a := range c.agents {
			if _, err := a.identities.Reconcile(m.ctx); err != nil {
				return err
			}
			a.maintainIdentities()
		}
	}
	return m.pause(5 * time.Second)
}

func (m *mesh) sample() (sample, error) {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return sample{}, err
	}
	s := sample{at: time.Now(), wan: m.wan.Load(), ownCPU: time.Duration(usage.Utime.Nano() + usage.Stime.Nano())}
	for _, c := range m.clusters {
		if err := c.etcd.addTo(&s); err != nil {
			return s, err
		}
	}
	return s, nil
}

// propagate adds pods one by one, and returns the times from each write until
// each agent of the other clusters has the pod in its tables.
func (m *mesh) propagate() (latencies []time.Duration, err error) {
	receivers := (len(m.clusters) - 1) * m.nodes
	for i := range m.changes {
		c := m.clusters[i%len(m.clusters)]
		pod := c.agents[i%m.nodes].pod(i / m.nodes)
		ch := &change{key: identity.AddressKey(c.Name, pod.Prefix.Addr()), begun: time.Now(), arrived: make(chan time.Duration, receivers)}
		m.change.Store(ch)
		if err := c.writer.Put(m.ctx, ch.key, identity.EncodeAddress(pod)); err != nil {
			return nil, err
		}
		timeout := time.After(waitTimeout)
		for n := range receivers {
			select {
			case latency := <-ch.arrived:
				latencies = append(latencies, latency)
			case <-timeout:
				return nil, fmt.Errorf("%s reached only %d of %d agents", ch.key, n, receivers)
			case <-m.ctx.Done():
				return nil, context.Cause(m.ctx)
			}
		}
		if err := m.pause(changePause); err != nil {
			return nil, err
		}
	}
	return latencies, nil
}
