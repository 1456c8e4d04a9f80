package probe

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"
)

// Kind is what a probe does.
type Kind string

// Kinds of probes.
const (
	// TCP and UDP send small requests, each from a new socket, until all
	// Servers have responded.
	TCP Kind = "TCP"
	UDP Kind = "UDP"
	// L7 is TCP on one connection, which must lead through a proxy.
	L7 Kind = "HTTP"
	// LargeTCP uploads many full segments. LargeUDP sends a datagram that fills
	// the MTU of the pod's interface.
	LargeTCP Kind = "large TCP"
	LargeUDP Kind = "large UDP"
	// Denied passes if Address accepts no connection while Port on the same IP
	// does.
	Denied Kind = "denied"
	// Lookup passes if Name resolves to exactly Addresses in their IP family.
	Lookup Kind = "lookup"
	// Zone passes if Name has a TXT record. It does not retry NXDOMAIN.
	Zone Kind = "zone"
)

// Probe is one thing to check from a pod.
type Probe struct {
	Kind    Kind           `json:"kind"`
	Address netip.AddrPort `json:"address,omitzero"`
	// Servers must all respond, and no others.
	Servers []string `json:"servers,omitempty"`
	// Source, if valid, is the client address that the servers must see.
	Source    netip.Addr   `json:"source,omitzero"`
	Name      string       `json:"name,omitempty"`
	Addresses []netip.Addr `json:"addresses,omitempty"`
}

// Batch is the input of a pod's client.
type Batch struct {
	Probes []Probe `json:"probes"`
	// RetryTimeout is how long a failing probe is retried: changes take time to
	// reach all nodes.
	RetryTimeout time.Duration `json:"patience"`
}

// Result is the outcome of a probe's last attempt.
type Result struct {
	Error string `json:"error,omitempty"`
	// Inconclusive means that Zone got no response that denies the record.
	Inconclusive bool `json:"inconclusive,omitempty"`
	// MTU is the size of LargeUDP's packet.
	MTU int `json:"mtu,omitempty"`
	// WrongSource means that the server saw another source address.
	WrongSource bool `json:"wrongSource,omitempty"`
}

const (
	// requestTimeout bounds one connection or exchange. It allows for two lost
	// SYNs.
	requestTimeout = 4 * time.Second
	retryPause     = 500 * time.Millisecond
)

// final marks an error that retrying will not change.
type final struct{ error }

// wrongSource marks the error of a server that saw another source address.
type wrongSource struct{ error }

// Run runs the probes concurrently, and returns their results in order.
func (b Batch) Run(ctx context.Context) []Result {
	results := make([]Result, len(b.Probes))
	until := time.Now().Add(b.RetryTimeout)
	var all sync.WaitGroup
	for i, p := range b.Probes {
		all.Go(func() {
			for {
				mtu, err := p.attempt(ctx)
				results[i].MTU = mtu
				if err == nil {
					return
				}
				if time.Now().After(until) || ctx.Err() != nil || errors.As(err, new(final)) {
					results[i].Error = err.Error()
					results[i].WrongSource = errors.As(err, new(wrongSource))
					results[i].Inconclusive = p.Kind == Zone && !errors.As(err, new(final))
					return
				}
				time.Sleep(retryPause)
			}
		})
	}
	all.Wait()
	return results
}

func (p Probe) attempt(ctx context.Context) (mtu int, err error) {
	switch p.Kind {
	case TCP:
		return 0, p.reachAll(func() (response, error) { return exchangeTCP(ctx, p.Address, 0) })
	case LargeTCP:
		return 0, p.reachAll(func() (response, error) { return exchangeTCP(ctx, p.Address, uploadSize) })
	case UDP:
		return 0, p.reachAll(func() (response, error) { return exchangeUDP(ctx, p.Address, minDatagram) })
	case LargeUDP:
		return p.largeUDP(ctx)
	case L7:
		return 0, p.throughProxy(ctx)
	case Denied:
		return 0, p.denied(ctx, Port)
	case Lookup:
		return 0, p.lookup(ctx)
	case Zone:
		return 0, p.zone(ctx)
	}
	return 0, final{fmt.Errorf("the image does not know the probe %q: use a CLI of the image's version", p.Kind)}
}
