package proxy

import (
	"context"
	"maps"
	"sync"

	"causeway/clustermesh/table"
)

// Readers tracks the streams of one kind of proxy that have sent the tables' targets, and
// follow their changes. The zero value is ready for use.
type Readers struct {
	mu sync.Mutex
	// streams has a channel for each that is closed when it ends.
	streams map[*table.Follow]<-chan struct{}
}

// add does nothing if r is nil.
func (r *Readers) add(stream *table.Follow, ended <-chan struct{}) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.streams == nil {
		r.streams = map[*table.Follow]<-chan struct{}{}
	}
	r.streams[stream] = ended
}

func (r *Readers) remove(stream *table.Follow) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.streams, stream)
}

func (r *Readers) snapshot() map[*table.Follow]<-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.streams)
}

// Flush returns once each stream has sent the tables' current contents, or has ended.
func (r *Readers) Flush(ctx context.Context) error {
	for stream, ended := range r.snapshot() {
		sent := make(chan struct{})
		stream.After(ctx, func() { close(sent) })
		select {
		case <-sent:
		case <-ended:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Behind reports whether a proxy may be serving without a stream, as after the agent's
// restart.
func (p *Proxies) Behind() bool {
	view := p.snapshot()
	return (!view.published || view.current != nil) && len(p.Readers.snapshot()) == 0
}
