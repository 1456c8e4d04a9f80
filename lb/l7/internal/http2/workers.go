package http2

import (
	"slices"
	"sync"
	"time"
)

// worker is a goroutine that runs one relay after another. Starting one for each
// and growing its stack would add an eighth to the cost of a request.
type worker struct {
	next  chan *relay
	round int // workerPool.rounds when it became idle
	scratch
}

// workerPool holds the idle workers. The one that ran last is used first.
type workerPool struct {
	mu     sync.Mutex
	idle   []*worker
	rounds int
}

var workers workerPool

// workerIdle is the interval at which workers that stayed idle throughout are
// stopped.
const workerIdle = 100 * time.Millisecond

func (c *workerPool) run(r *relay) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.idle); n > 0 {
		w := c.idle[n-1]
		c.idle[n-1], c.idle = nil, c.idle[:n-1]
		w.next <- r
		return
	}
	go c.work(&worker{next: make(chan *relay, 1)}, r)
}

func (c *workerPool) work(w *worker, r *relay) {
	for ; r != nil; r = <-w.next {
		r.run(&w.scratch)
		c.mu.Lock()
		if c.idle == nil {
			time.AfterFunc(workerIdle, c.stopIdle)
		}
		w.round, c.idle = c.rounds, append(c.idle, w)
		c.mu.Unlock()
	}
}

// stopIdle runs regularly for as long as c.idle is not nil.
func (c *workerPool) stopIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.idle = slices.DeleteFunc(c.idle, func(w *worker) bool {
		if w.round < c.rounds {
			close(w.next)
		}
		return w.round < c.rounds
	})
	c.rounds++
	if len(c.idle) == 0 {
		c.idle = nil
	} else {
		time.AfterFunc(workerIdle, c.stopIdle)
	}
}
