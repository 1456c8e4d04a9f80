package problem

import (
	"sync"
	"time"
)

// This file is for producers that try something again and again. A fault began with the
// first of the attempts that have failed since the last success.

// Failure holds the outcome of the last attempt. The zero value is a success, and it is
// safe for concurrent use.
type Failure struct {
	mu    sync.Mutex
	err   error
	since time.Time
}

// Set records the outcome of an attempt, and returns that of the one before.
func (f *Failure) Set(err error) (previous error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	previous = f.err
	f.err = err
	if err != nil && previous == nil {
		f.since = time.Now()
	}
	return previous
}

// Err returns the outcome of the last attempt.
func (f *Failure) Err() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// Report returns the problem that describe makes of the last error, with its start. It
// returns nothing after a success.
func (f *Failure) Report(describe func(error) Problem) List {
	f.mu.Lock()
	err := f.err
	since := f.since
	f.mu.Unlock()

	if err == nil {
		return nil
	}
	return List{describe(err).Began(since)}
}

// Latest holds the problems that a task's last pass has found. The zero value is empty,
// and it is safe for concurrent use.
type Latest struct {
	mu   sync.Mutex
	list List
}

// Set replaces the problems. One without a start continues the last pass's problem with
// the same key, or else begins now.
func (l *Latest) Set(found ...Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()

	starts := map[Key]time.Time{}
	for _, p := range l.list {
		starts[p.Key()] = p.Since
	}

	l.list = nil
	now := time.Now()
	for _, p := range found {
		switch since, continues := starts[p.Key()]; {
		case !p.Since.IsZero():
		case continues:
			p.Since = since
		default:
			p.Since = now
		}
		l.list = append(l.list, p)
	}
}

// Problems returns those of the last pass. The caller must not change them.
func (l *Latest) Problems() List {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.list[:len(l.list):len(l.list)]
}
