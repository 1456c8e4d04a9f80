package delay

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// tapQueue is the number of frames that the kernel holds until they are read.
	// It must absorb a whole TCP window, or the line adds loss of its own. Recent
	// kernels reject more than 32767.
	tapQueue = 30_000
	// batch is the number of frames read before those that are due are written.
	batch = 256
	// tick is the shortest interval between wakeups, which cost more CPU than
	// frames do. On a busy link it adds up to twice as much latency.
	tick       = time.Millisecond
	timerSlack = 50 * time.Microsecond
	// priority is the forwarding thread's nice value. On a busy machine, waiting
	// for a CPU would add to the latency.
	priority = -15
)

// tap is the delay line's port on one bridge. It lasts as long as the process.
type tap struct {
	fd, index int

	mu       sync.Mutex
	schedule schedule
}

// openTAP adds a TAP interface to a bridge. It has no offloads, so the kernel
// segments packets and completes their checksums before they are read.
func openTAP(bridge string) (_ *tap, err error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("opening /dev/net/tun, which needs a kernel with CONFIG_TUN: %w", err)
	}
	defer func() {
		if err != nil {
			unix.Close(fd)
		}
	}()
	request, err := unix.NewIfreq("delay%d")
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, fmt.Errorf("creating a TAP interface: %w", err)
	}
	index, err := attach(request.Name(), bridge)
	if err != nil {
		return nil, fmt.Errorf("adding %s to bridge %s: %w", request.Name(), bridge, err)
	}
	return &tap{fd: fd, index: index, schedule: schedule{random: rand.New(rand.NewPCG(rand.Uint64(), 0))}}, nil
}

func attach(name, bridge string) (index int, err error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return 0, err
	}
	master, err := netlink.LinkByName(bridge)
	if err != nil {
		return 0, err
	}
	return link.Attrs().Index, errors.Join(
		netlink.LinkSetTxQLen(link, tapQueue),
		netlink.LinkSetMTU(link, master.Attrs().MTU),
		netlink.LinkSetMaster(link, master),
		// The senders of delayed frames are on other ports.
		netlink.LinkSetLearning(link, false),
		// A flooded frame would be delivered twice.
		netlink.LinkSetFlood(link, false),
		netlink.LinkSetUp(link),
	)
}

// prioritizeSession gives priority to this process's session, if it has its own.
// With kernel.sched_autogroup_enabled, sessions share the CPUs equally, and a
// thread's nice value counts only within its session (see sched(7)). The line
// would get no more CPU than each of the agents whose packets it all carries.
func prioritizeSession() {
	if session, err := unix.Getsid(0); err == nil && session == os.Getpid() {
		// The file is missing if the kernel has no autogroups.
		_ = os.WriteFile("/proc/self/autogroup", []byte(strconv.Itoa(priority)), 0)
	}
}

// forward reads, holds and writes frames until I/O fails. It sleeps in the
// kernel on its own thread, because Go's timers would use threads without priority.
func (t *tap) forward() error {
	runtime.LockOSThread() // never unlocked: the settings below are the thread's
	// Without them the line is only less precise.
	_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), priority)
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0)

	epoch := time.Now()
	buffer := make([]byte, ethernetHeader+1<<16)
	poll := []unix.PollFd{{Fd: int32(t.fd), Events: unix.POLLIN}}
	for {
		var timeout *unix.Timespec
		// Only this goroutine touches the frames, so this needs no lock.
		if arrival, ok := t.schedule.next(); ok {
			timeout = new(unix.NsecToTimespec(int64(max(0, arrival-time.Since(epoch)))))
		}
		_, err := unix.Ppoll(poll, timeout, nil)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("polling the TAP interface: %w", err)
		}
		woke := time.Since(epoch)
		// Writing first lets the same wakeup read the responses that it causes.
		if err := t.deliver(woke); err != nil {
			return err
		}
		more, err := t.receive(epoch, buffer)
		if err != nil {
			return err
		}
		if rest := woke + tick - time.Since(epoch); rest > 0 && !more {
			_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(rest))), nil) // a signal only shortens it
		}
	}
}

// receive reads a batch of frames, and reports whether more may be waiting.
func (t *tap) receive(epoch time.Time, buffer []byte) (more bool, err error) {
	for range batch {
		n, err := unix.Read(t.fd, buffer)
		if errors.Is(err, unix.EAGAIN) {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("reading from the TAP interface: %w", err)
		}
		t.mu.Lock()
		t.schedule.push(time.Since(epoch), buffer[:n])
		t.mu.Unlock()
	}
	return true, nil
}

func (t *tap) deliver(now time.Duration) error {
	for data := t.schedule.pop(now); data != nil; data = t.schedule.pop(now) {
		switch _, err := unix.Write(t.fd, data); err {
		case nil:
		case unix.EIO, unix.EAGAIN, unix.ENOBUFS, unix.ENOMEM:
			// The interface is down or memory is short, which loses only this frame.
		default:
			return fmt.Errorf("writing to the TAP interface: %w", err)
		}
	}
	return nil
}

func (t *tap) configure(links []Link) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.schedule.configure(links)
}

// addCounters adds the counters of both directions to totals, by link name.
func (t *tap) addCounters(totals map[string]Counters) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, pipes := range t.schedule.links {
		total := totals[name]
		total.Add(pipes[0].Counters)
		total.Add(pipes[1].Counters)
		totals[name] = total
	}
}
