package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// answerBufferSize is the number of responses buffered for a slow reader. It
// holds the responses to one burst of path checks.
const answerBufferSize = 256

// EchoAnswer is a probe response, which shows that a node's datapath is alive.
type EchoAnswer struct {
	Node  netip.Addr
	Nonce uint64
	// At is when the response was read, which may be after it arrived.
	At time.Time
}

// Echo probes other nodes' datapaths. Their overlay BPF programs respond
// without involving userspace; see bpf/lib/echo.h. It is safe for concurrent
// use.
type Echo struct {
	// nodes sends from the node's underlay address, and pods from its pod
	// network address. pods is nil if there is none.
	nodes, pods *echoSocket
	// podMTU is the largest packet that pods send, in bytes.
	podMTU int
	ring   *ebpf.Map
	// reader never blocks. Instead, read waits for ready in Go's network poller,
	// which is cheaper than waking a thread from a system call.
	reader  *ringbuf.Reader
	ready   *os.File
	answers chan EchoAnswer
	closed  atomic.Bool
	done    chan struct{}
	log     *slog.Logger
}

// OpenEcho opens a prober on the tunnel device in the calling thread's network
// namespace, discarding earlier responses. Open only one at a time, because two
// would compete for responses. The caller must close it.
//
// It is bound to the device that the datapath was loaded with. If that device
// is deleted, Send fails even if another takes its name; reload the datapath to
// recover.
func (d *Datapath) OpenEcho() (*Echo, error) {
	e := &Echo{
		podMTU: d.podMTU, answers: make(chan EchoAnswer, answerBufferSize),
		done: make(chan struct{}), log: d.log,
	}
	if err := e.open(d); err != nil {
		return nil, errors.Join(fmt.Errorf("set up datapath probes: %w", err), e.release())
	}
	go e.read()
	return e, nil
}

func (e *Echo) open(d *Datapath) (err error) {
	// A socket can be bound to the index of a deleted device without an error.
	if _, err := netlink.LinkByIndex(d.tunnel); err != nil {
		return fmt.Errorf("finding the tunnel device: %w", err)
	}
	if e.nodes, err = openEchoSocket(d.node, d.tunnel); err != nil {
		return err
	}

	if d.podSide.IsValid() {
		if e.pods, err = openEchoSocket(d.podSide, d.tunnel); err != nil {
			return fmt.Errorf("from the pod network address: %w", err)
		}
	}

	// Clone the map, because the datapath may be closed first.
	if e.ring, err = d.echoAnswers.Clone(); err != nil {
		return err
	}
	if e.reader, err = ringbuf.NewReader(e.ring); err != nil {
		return err
	}

	e.reader.SetDeadline(time.Now())
	if e.ready, err = pollable(e.ring); err != nil {
		return fmt.Errorf("polling the probe reply buffer: %w", err)
	}
	return e.discardStale()
}

// pollable returns a file that is readable while a ring buffer has records.
func pollable(ring *ebpf.Map) (*os.File, error) {
	fd, err := unix.FcntlInt(uintptr(ring.FD()), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "echo answers"), nil
}

// discardStale drains the responses to a previous agent's probes from the ring.
func (e *Echo) discardStale() error {
	// Stop after one ring's worth, in case records arrive faster than they are
	// read.
	for range e.reader.BufferSize() / binary.Size(bpfEchoAnswer{}) {
		_, err := e.reader.Read()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
		if err != nil {
			return fmt.Errorf("drain the probe reply buffer: %w", err)
		}
	}
	return nil
}

// Send probes the node at an underlay address without blocking. The response
// carries the nonce. An error means that the probe was not sent, for example
// EAGAIN when the device queue is full. Success does not guarantee that the
// packet left the node.
func (e *Echo) Send(node netip.Addr, nonce uint64) error {
	node = node.Unmap()
	if err := e.nodes.checkTarget(node); err != nil {
		return fmt.Errorf("probe the datapath of %q: %w", node, err)
	}
	if err := e.nodes.send(node, nonce, e.nodes.minSize(), EchoEnds{}); err != nil {
		return fmt.Errorf("probe the datapath of %s: %w", node, err)
	}
	return nil
}

// SendPods is like Send, but follows the path of pod traffic in both
// directions: from Config.PodSide through the address map and tunnel to another
// node's pod network address.
//
// size is the packet size in bytes, up to the pod MTU; 0 selects the minimum.
// A lower path MTU drops it, or fragments it along with WireGuard's packet. The
// response has the same size and carries the other node's underlay address.
// SendPods fails if size is out of range or Config.PodSide is unset.
func (e *Echo) SendPods(podSide netip.Addr, nonce uint64, size int) error {
	return e.SendWhole(podSide, nonce, size, EchoEnds{})
}

// SendWhole is like SendPods, but gets no response if the underlay between the ends
// fragments the probe or its response. For how the two nodes notice that,
// see bpf/lib/underlay_fragments.h.
func (e *Echo) SendWhole(podSide netip.Addr, nonce uint64, size int, ends EchoEnds) error {
	podSide = podSide.Unmap()
	if e.pods != nil && size == 0 {
		size = e.pods.minSize()
	}
	if err := e.checkPodProbe(podSide, size); err != nil {
		return fmt.Errorf("probe the datapath at pod network address %q: %w", podSide, err)
	}
	if err := e.pods.send(podSide, nonce, size, ends); err != nil {
		return fmt.Errorf("probe the datapath at pod network address %s with %d bytes: %w",
			podSide, size, err)
	}
	return nil
}

func (e *Echo) checkPodProbe(podSide netip.Addr, size int) error {
	if e.pods == nil {
		return errors.New("this node has no pod network address to probe from: the datapath was loaded without one")
	}
	if smallest := e.pods.minSize(); size < smallest || size > e.podMTU {
		return fmt.Errorf("invalid probe size %d: want 0, or %d to %d (the pod MTU)",
			size, smallest, e.podMTU)
	}
	return e.pods.checkTarget(podSide)
}

// Answers returns the channel of responses, which Close closes. Responses are
// dropped if the reader falls behind.
func (e *Echo) Answers() <-chan EchoAnswer { return e.answers }

// Close stops probing. The datapath still responds to other nodes' probes.
func (e *Echo) Close() error {
	e.closed.Store(true)
	_ = e.ready.Close() // It fails only if it is closed already.
	<-e.done
	return e.release()
}

func (e *Echo) release() error {
	errs := []error{e.nodes.close(), e.pods.close()}
	if e.reader != nil {
		errs = append(errs, e.reader.Close())
	}
	if e.ready != nil {
		_ = e.ready.Close()
	}
	return errors.Join(append(errs, e.ring.Close())...)
}

// read forwards responses until Close is called.
func (e *Echo) read() {
	defer close(e.done)
	defer close(e.answers)
	raw, err := e.ready.SyscallConn()
	hasRecord := func(uintptr) bool { return e.reader.AvailableBytes() > 0 }
	var record ringbuf.Record
	for err == nil {
		if err = raw.Read(hasRecord); err == nil {
			err = e.forward(&record)
		}
	}

	if !e.closed.Load() {
		e.log.Error("can no longer read datapath probe replies", "error", err)
	}
}

// forward passes on the next response, if there is one. record is a buffer.
func (e *Echo) forward(record *ringbuf.Record) error {
	if err := e.reader.ReadInto(record); errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	} else if err != nil {
		return err
	}

	var answer bpfEchoAnswer
	if _, err := binary.Decode(record.RawSample, binary.NativeEndian, &answer); err != nil {
		return fmt.Errorf("decode a probe's reply: %w", err)
	}

	received := EchoAnswer{
		Node: netip.AddrFrom16(answer.Node.Bytes).Unmap(), Nonce: answer.Nonce, At: time.Now(),
	}
	select {
	case e.answers <- received:
	default:
	}
	return nil
}
