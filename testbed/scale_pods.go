package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed/internal/host"
)

// podProbeInterval is the pause between the pods that are added during a sync.
const podProbeInterval = 500 * time.Millisecond

// podProbe measures how long new pods wait on the measured node. Each pod has
// new labels, so it needs an identity too.
type podProbe struct {
	bed    *Bed
	client *api.Client
	// server is in the first pod, which stays. The others connect to it.
	server net.Listener
}

// probePods adds pods one at a time, from when the agent serves its API until
// synced is closed. It returns each one's wait, from the request to its first
// connection.
func (b scaleBench) probePods(ctx context.Context, synced <-chan struct{}) (waits []time.Duration, err error) {
	p := &podProbe{bed: b.Bed, client: b.Client(measuredCluster, nodeName(1))}
	defer p.client.Close()
	for _, err := p.client.Status(ctx); err != nil; _, err = p.client.Status(ctx) {
		if wait.SleepErr(ctx, host.PollInterval) != nil {
			return nil, errors.Join(context.Cause(ctx), err)
		}
	}
	for n := 0; ; n++ {
		name := fmt.Sprint("probe", n)
		waited, err := p.add(ctx, name)
		if err != nil {
			return nil, fmt.Errorf("pod %s, added during the sync: %w", name, err)
		}
		waits = append(waits, waited)
		if n == 0 {
			defer p.server.Close()
		} else if err := p.client.DeleteEndpoint(ctx, "default", name); err != nil {
			return nil, err
		}
		select {
		case <-synced:
			return waits, nil
		case <-time.After(podProbeInterval):
		}
	}
}

// add returns how long a new pod takes to connect to the first. The test-bed
// removes its namespace at the end.
func (p *podProbe) add(ctx context.Context, name string) (time.Duration, error) {
	ns := p.bed.podNS(measuredCluster, name)
	if err := createNS(ns); err != nil {
		return 0, err
	}
	began := time.Now()
	ep, err := p.client.AddEndpoint(ctx, api.EndpointRequest{
		Namespace: "default", Name: name, Labels: map[string]string{"app": name}, NetNS: host.NetnsPath(ns),
	})
	if err != nil {
		return 0, err
	}
	err = host.InNS(ns, func() (err error) {
		if p.server == nil {
			p.server, err = net.Listen("tcp", netip.AddrPortFrom(ep.Address, 80).String())
			if err == nil {
				go closeAccepted(p.server)
			}
			return err
		}
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", p.server.Addr().String())
		if err != nil {
			return err
		}
		return conn.Close()
	})
	return time.Since(began), err
}

// closeAccepted closes each connection until the listener is closed.
func closeAccepted(l net.Listener) {
	for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
		_ = conn.Close()
	}
}
