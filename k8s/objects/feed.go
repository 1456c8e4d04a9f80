package objects

import (
	"maps"
	"reflect"

	"k8s.io/client-go/tools/cache"

	"causeway/internal/wait"
	"causeway/lb/routing"
)

// Feed reports the objects that have changed. It holds only the latest version
// of each, so a slow reader does not make it grow.
type Feed struct {
	c       *Client
	changed map[routing.ID]Object
	ready   chan struct{}
}

// Follow returns a feed whose first Take has every object. It replaces the
// previous feed.
func (c *Client) Follow() *Feed {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.feed = &Feed{c: c, changed: map[routing.ID]Object{}, ready: make(chan struct{}, 1)}
	for _, r := range c.resources {
		maps.Copy(c.feed.changed, r.objects)
	}
	return c.feed
}

// Ready receives a value after a change.
func (f *Feed) Ready() <-chan struct{} { return f.ready }

// Take returns the changes since the previous call. Deleted objects are nil.
func (f *Feed) Take() map[routing.ID]Object {
	f.c.mu.Lock()
	defer f.c.mu.Unlock()
	changed := f.changed
	f.changed = map[routing.ID]Object{}
	return changed
}

// Close stops recording changes.
func (f *Feed) Close() {
	f.c.mu.Lock()
	defer f.c.mu.Unlock()
	if f.c.feed == f {
		f.c.feed = nil
	}
}

// set stores an object, or deletes it if o is nil. It needs c.mu.
func (r *resource) set(id routing.ID, o Object) {
	switch {
	case reflect.DeepEqual(r.objects[id], o):
		return
	case o == nil:
		delete(r.objects, id)
	default:
		r.objects[id] = o
	}
	if f := r.c.feed; f != nil {
		f.changed[id] = o
		f.signal()
	}
}

func (f *Feed) signal() {
	wait.Notify(f.ready)
}

// Transformer strips objects while a list is being streamed.
func (r *resource) Transformer() cache.TransformFunc {
	return func(item any) (any, error) {
		if o, ok := item.(Object); ok {
			strip(o)
		}
		return item, nil
	}
}

func (r *resource) Add(item any) error {
	o := item.(Object)
	strip(o)
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	r.set(IDOf(o), o)
	return nil
}

func (r *resource) Update(item any) error { return r.Add(item) }
func (r *resource) Resync() error         { return nil }

func (r *resource) Delete(item any) error {
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	r.set(IDOf(item.(Object)), nil)
	return nil
}

func (r *resource) Replace(items []any, _ string) error {
	current := make(map[routing.ID]Object, len(items))
	for _, item := range items {
		o := item.(Object)
		strip(o)
		current[IDOf(o)] = o
	}
	r.c.mu.Lock()
	defer r.c.mu.Unlock()
	for id := range r.objects {
		if current[id] == nil {
			r.set(id, nil)
		}
	}
	for id, o := range current {
		r.set(id, o)
	}
	r.listed = true
	return nil
}
