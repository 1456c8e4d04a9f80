package l7

import "sync"

// drainSignal announces that the proxy takes no new work.
type drainSignal struct {
	started chan struct{} // closed by start
	once    sync.Once
}

func newDrainSignal() *drainSignal { return &drainSignal{started: make(chan struct{})} }

func (d *drainSignal) start() { d.once.Do(func() { close(d.started) }) }

func (d *drainSignal) isStarted() bool {
	select {
	case <-d.started:
		return true
	default:
		return false
	}
}
