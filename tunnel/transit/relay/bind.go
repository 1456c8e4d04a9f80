package relay

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"

	"causeway/internal/wait"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// NewBind extends the Bind of a userspace WireGuard device to transit peers,
// according to the configuration in dir. It sends to the transit nodes itself,
// which saves the forwarder's hop. Without a configuration it opens nothing.
func NewBind(direct conn.Bind, dir string, slot uint8, log *slog.Logger) conn.Bind {
	return &bind{Bind: direct, dir: dir, slot: slot, log: log}
}

type bind struct {
	conn.Bind
	dir  string
	slot uint8
	log  *slog.Logger

	edge atomic.Pointer[edge]
	// stop ends the goroutines of Open. WireGuard serializes Open and Close.
	stop func()
}

// endpoint is a remote node's loopback endpoint.
type endpoint struct{ netip.AddrPort }

func (*endpoint) ClearSrc()             {}
func (*endpoint) SrcToString() string   { return "" }
func (*endpoint) SrcIP() netip.Addr     { return netip.Addr{} }
func (e *endpoint) DstToString() string { return e.String() }
func (e *endpoint) DstIP() netip.Addr   { return e.Addr() }

func (e *endpoint) DstToBytes() []byte {
	b, _ := e.MarshalBinary() // It never fails.
	return b
}

func (b *bind) ParseEndpoint(s string) (conn.Endpoint, error) {
	if at, err := netip.ParseAddrPort(s); err == nil && transit.IsEndpoint(at) {
		return &endpoint{netip.AddrPortFrom(at.Addr().Unmap(), at.Port())}, nil
	}
	return b.Bind.ParseEndpoint(s)
}

var packers = sync.Pool{New: func() any { return new(packer) }}

func (b *bind) Send(datagrams [][]byte, to conn.Endpoint) error {
	at, relayed := to.(*endpoint)
	if !relayed {
		return b.Bind.Send(datagrams, to)
	}
	e := b.edge.Load()
	if e == nil { // The forwarder may have started first.
		forwarder, err := b.Bind.ParseEndpoint(at.String())
		if err != nil {
			return err
		}
		return b.Bind.Send(datagrams, forwarder)
	}
	out := packers.Get().(*packer)
	defer packers.Put(out)
	for _, datagram := range datagrams {
		out.add(e, b.slot, at.Addr(), datagram)
	}
	out.flush(e)
	return nil
}

func (b *bind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	receivers, port, err := b.Bind.Open(port)
	if err != nil {
		return nil, 0, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &receiver{bind: b, ctx: ctx, opened: make(chan struct{}, 1)}
	var follower sync.WaitGroup
	follower.Go(func() {
		followConfig(ctx, b.dir, b.log, r.configure, func(error) {})
		_ = r.configure(nil)
	})
	b.stop = func() {
		cancel()
		follower.Wait()
	}
	return append(receivers, r.receive), port, nil
}

func (b *bind) Close() error {
	if b.stop != nil {
		b.stop()
	}
	return b.Bind.Close()
}

// receiver polls the edge of an open bind for WireGuard.
type receiver struct {
	*bind
	ctx    context.Context
	opened chan struct{}

	// The arguments and result of the current call to receive.
	buffers   [][]byte
	sizes     []int
	endpoints []conn.Endpoint
	count     int
	last      *endpoint
}

func (r *receiver) configure(cfg *transit.Config) error {
	e := r.edge.Load()
	needed := cfg != nil && len(cfg.Peers) > 0
	if e != nil && (!needed || cfg.Self != e.self) {
		r.edge.Store(nil)
		e.close()
		e = nil
	}
	if !needed {
		return nil
	}
	if e == nil {
		var err error
		const batch = conn.IdealBatchSize / maxSegments
		e, err = newEdge(cfg.Self, r.slot, batch, new(drops), func(from netip.Addr, _ uint8, run wire.Run) {
			r.collect(netip.AddrPortFrom(from, cfg.ForwardPort), run)
		})
		if err != nil {
			return err
		}
		r.edge.Store(e)
		wait.Notify(r.opened)
	}
	return e.configure(cfg)
}

func (r *receiver) receive(buffers [][]byte, sizes []int, endpoints []conn.Endpoint) (int, error) {
	r.buffers = buffers
	r.sizes = sizes
	r.endpoints = endpoints
	r.count = 0
	for r.count == 0 {
		if e := r.edge.Load(); e != nil && e.port.poll() == nil {
			continue
		}
		select {
		case <-r.opened:
		case <-r.ctx.Done():
			return 0, net.ErrClosed
		}
	}
	return r.count, nil
}

func (r *receiver) collect(from netip.AddrPort, run wire.Run) {
	if r.last == nil || r.last.AddrPort != from {
		r.last = &endpoint{from}
	}
	for _, frame := range run.All() {
		if r.count == len(r.buffers) {
			return
		}
		r.sizes[r.count] = copy(r.buffers[r.count], frame[wire.HeaderSize:])
		r.endpoints[r.count] = r.last
		r.count++
	}
}

// Binder returns NewBind as a function of the direct Bind alone.
func Binder(dir string, slot uint8, log *slog.Logger) func(conn.Bind) conn.Bind {
	return func(direct conn.Bind) conn.Bind { return NewBind(direct, dir, slot, log) }
}
