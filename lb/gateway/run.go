package gateway

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"causeway/lb/routing"
)

// run is one execution of a task. All input comes through it, so that the graph
// knows when to run the task again. Nothing that it returns may be modified.
type run struct {
	graph   *graph
	cfg     *Config
	now     time.Time
	reads   []*cell
	writes  map[key]any
	effects effects
}

func (r *run) read(k key) *cell {
	c := r.graph.cell(k)
	r.reads = append(r.reads, c)
	return c
}

// object returns an object, or nil.
func (r *run) object(id routing.ID) Object {
	r.read(key{id: id})
	return r.graph.objects[id]
}

// get returns an object of type T, or nil. The task runs again at every change
// of the object, including its status: see [view].
func get[T Object](r *run, namespace, name string) T {
	o, _ := r.object(routing.ID{Kind: kindOf[T](), Namespace: namespace, Name: name}).(T)
	return o
}

func kindOf[T Object]() string { return reflect.TypeFor[T]().Elem().Name() }

// view is a cached function of one object. Its readers run again only if the
// result changes.
type view[T Object, V any] struct{ of func(T) V }

func newView[T Object, V any](of func(T) V) *view[T, V] { return &view[T, V]{of} }

func (v *view[T, V]) compute(o Object) any {
	if typed, ok := o.(T); ok {
		return v.of(typed)
	}
	return nil
}

// get returns the result, or false if the object does not exist.
func (v *view[T, V]) get(r *run, namespace, name string) (V, bool) {
	value, ok := r.read(key{of: v, id: routing.ID{Kind: kindOf[T](), Namespace: namespace, Name: name}}).viewed.(V)
	return value, ok
}

// topic carries values from tasks to those of later stages. Each task may
// publish one value for each ID and part. Values are compared with
// reflect.DeepEqual, and an equal one wakes nobody.
type topic[V any] struct{ name string }

func newTopic[V any](name string) *topic[V] { return &topic[V]{name} }

// publish replaces any earlier value of this run for the ID and part. A job
// whose topic this is has a task for each ID with an empty part.
func (t *topic[V]) publish(r *run, id routing.ID, part string, value V) {
	if r.writes == nil {
		r.writes = map[key]any{}
	}
	r.writes[key{t, id, part}] = value
}

// one returns the first publisher's value.
func (t *topic[V]) one(r *run, id routing.ID, part string) (V, bool) {
	value, ok := r.read(key{t, id, part}).first().(V)
	return value, ok
}

// all returns the values in the order of their publishers' IDs.
func (t *topic[V]) all(r *run, id routing.ID, part string) (values []V) {
	c := r.read(key{t, id, part})
	for _, publisher := range slices.SortedFunc(maps.Keys(c.values), func(a, b *task) int { return a.compare(b.taskKey) }) {
		values = append(values, c.values[publisher].(V))
	}
	return values
}

// count returns the number of publishers, in constant time.
func (t *topic[V]) count(r *run, id routing.ID, part string) int {
	return len(r.read(key{t, id, part}).values)
}

// rows holds every row, with its table as the part.
var rows = newTopic[routing.Change]("rows")

// row publishes a row, and with it the secret rows that it refers to, which must
// have passed [resolver.keyPair] or [resolver.passwords]. It fails if the row is
// too large.
func (r *run) row(c routing.Change) error {
	if c.Route != nil {
		c.Route = r.withoutUnauthenticated(c.Route)
	}
	if _, err := c.Encode(); err != nil {
		return err
	}
	k := c.Key()
	rows.publish(r, k.ID, string(k.Table), c)
	r.useSecrets(c)
	use := func(id routing.ID) { certificateUses.publish(r, id, "", struct{}{}) }
	switch {
	case c.Gateway != nil && c.Gateway.ClientCertificate != (routing.ID{}):
		use(c.Gateway.ClientCertificate)
	case c.Listeners != nil:
		for _, l := range c.Listeners.Listeners {
			for _, id := range l.Certificates {
				use(id)
			}
		}
	case c.Route != nil:
		r.publishGuardedPorts(c.Route)
		r.publishAuthenticator(c.Route)
		r.publishSender(c.Route)
		for _, host := range c.Route.Certificates {
			use(host.Certificate)
		}
	}
	return nil
}

// status asks for a status to be written. o is a copy of the stored object with
// the desired status, which the caller has found to differ.
func (r *run) status(o Object) { r.effects.statuses = append(r.effects.statuses, o) }

// warn reports an Event, unless the task's previous run reported the same.
func (r *run) warn(o Object, reason, format string, args ...any) {
	r.effects.events = append(r.effects.events, Event{Object: o, Reason: reason, Message: fmt.Sprintf(format, args...)})
}

// problem is the reason and message of a condition that reports a failure.
type problem struct{ reason, message string }

func problemf[R ~string](reason R, format string, args ...any) *problem {
	return &problem{string(reason), fmt.Sprintf(format, args...)}
}
