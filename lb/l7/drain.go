package l7

import "sync"

// drainSignal announces that the proxy takes no new work.
type drainSignal struct {
	// closing ends keep-alive. An uninstall does only that, because policies need
	// the proxy's listeners and no other proxy takes them over.
	started, closing    chan struct{}
	start, endKeepAlive func()
}

func newDrainSignal() *drainSignal {
	d := &drainSignal{started: make(chan struct{}), closing: make(chan struct{})}
	d.endKeepAlive = sync.OnceFunc(func() { close(d.closing) })
	d.start = sync.OnceFunc(func() {
		// In this order, no response keeps its connection open once the proxy
		// reports that it drains.
		d.endKeepAlive()
		close(d.started)
	})
	return d
}

func (d *drainSignal) isStarted() bool {
	select {
	case <-d.started:
		return true
	default:
		return false
	}
}
