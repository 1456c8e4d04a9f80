package gateway

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"causeway/lb/routing"
)

// Translation is incremental in the way a spreadsheet is. A job is a pure
// function, and a task is a job applied to one ID. The graph records the cells
// that each task read, and runs the task again when one of them changes. A cell
// holds an object, a view of an object, or what tasks published on a topic.

// stage orders jobs. A job reads only what earlier stages publish, so each task
// runs at most once per Flush. The exceptions are [senders] and [authenticators].
type stage int

const (
	stageInputs    stage = iota // classes, grants, policies, nodes
	stageRequests               // Gateways and Ingresses request load balancers
	stageShared                 // requests that merge those of several objects
	stageBalancers              // addresses, ports and Services
	stageListeners
	stageRoutes
	stageSummaries // what statuses need to know of all routes
	stageStatuses
	stages
)

// job has a task for each object of a kind, or for each ID that has a value on
// a topic. When the object or value goes, so does all that the task published.
type job struct {
	stage stage
	kind  string
	// only, if set, selects among the objects of the kind.
	only  func(Object) bool
	topic any
	do    func(*run, routing.ID)
	index int
}

type taskKey struct {
	job *job
	id  routing.ID
}

func (a taskKey) compare(b taskKey) int {
	return cmp.Or(compareIDs(a.id, b.id), cmp.Compare(a.job.index, b.job.index))
}

type task struct {
	taskKey
	queued        bool
	reads, writes []*cell
	effects       effects
	warned        []warning
}

// key identifies a cell. of is a topic, a view, or nil for the object itself.
type key struct {
	of   any
	id   routing.ID
	part string
}

type cell struct {
	key     key
	readers map[*task]struct{}
	// values holds a topic's value from each task that published one.
	values map[*task]any
	// viewed caches a view of the object, and is nil if that does not exist.
	viewed any
}

// first returns the value of the first publisher, or nil.
func (c *cell) first() (value any) {
	if c == nil {
		return nil
	}
	var first *task
	for t, v := range c.values {
		if first == nil || t.compare(first.taskKey) < 0 {
			first = t
			value = v
		}
	}
	return value
}

// viewer is a [view] of any type.
type viewer interface{ compute(Object) any }

type graph struct {
	// jobs is indexed by kind and by topic.
	jobs    map[any][]*job
	objects map[routing.ID]Object
	cells   map[key]*cell
	// views lists the cells that hold a view of each object.
	views        map[routing.ID][]*cell
	tasks        map[taskKey]*task
	queue        [stages][]*task
	touchedRows  map[routing.Key]struct{}
	touchedNames bool
}

func newGraph(jobs []job) graph {
	g := graph{
		jobs: map[any][]*job{}, objects: map[routing.ID]Object{}, cells: map[key]*cell{},
		views: map[routing.ID][]*cell{}, tasks: map[taskKey]*task{},
	}
	for i := range jobs {
		j := &jobs[i]
		j.index = i
		trigger := j.topic
		if trigger == nil {
			trigger = j.kind
		}
		g.jobs[trigger] = append(g.jobs[trigger], j)
	}
	return g
}

// store replaces an object, or deletes it if o is nil.
func (g *graph) store(id routing.ID, o Object) {
	if o == nil {
		delete(g.objects, id)
	} else {
		g.objects[id] = o
	}
	g.wakeReaders(g.cells[key{id: id}])
	for _, c := range g.views[id] {
		if viewed := c.key.of.(viewer).compute(o); !reflect.DeepEqual(viewed, c.viewed) {
			c.viewed = viewed
			g.wakeReaders(c)
		}
	}
	g.trigger(id.Kind, id)
}

// trigger queues the tasks that exist, or should, for an object or topic value.
func (g *graph) trigger(by any, id routing.ID) {
	for _, j := range g.jobs[by] {
		k := taskKey{j, id}
		if g.tasks[k] == nil && g.needed(k) {
			g.tasks[k] = &task{taskKey: k}
		}
		if t := g.tasks[k]; t != nil {
			g.wake(t)
		}
	}
}

func (g *graph) needed(k taskKey) bool {
	if k.job.topic != nil {
		c := g.cells[key{of: k.job.topic, id: k.id}]
		return c != nil && len(c.values) > 0
	}
	o := g.objects[k.id]
	return o != nil && (k.job.only == nil || k.job.only(o))
}

func (g *graph) wake(t *task) {
	if !t.queued {
		t.queued = true
		g.queue[t.job.stage] = append(g.queue[t.job.stage], t)
	}
}

func (g *graph) wakeReaders(c *cell) {
	if c != nil {
		for t := range c.readers {
			g.wake(t)
		}
	}
}

// settle runs tasks until none is queued, and returns those that ran, in order.
func (g *graph) settle(cfg *Config, now time.Time) []*task {
	ran := map[*task]struct{}{}
	for s := stage(0); s < stages; s++ {
		batch := g.queue[s]
		g.queue[s] = nil
		for _, t := range batch {
			t.queued = false
			r := run{graph: g, cfg: cfg, now: now}
			needed := g.needed(t.taskKey)
			if needed {
				t.job.do(&r, t.id)
			}
			g.commit(t, &r)
			if !needed {
				delete(g.tasks, t.taskKey)
			}
			ran[t] = struct{}{}
		}
		if len(batch) > 0 {
			s = -1 // in case a task woke one of its own stage, or of an earlier one
		}
	}
	return slices.SortedFunc(maps.Keys(ran), func(a, b *task) int { return a.compare(b.taskKey) })
}

// commit replaces what a task read and published by what its latest run did.
func (g *graph) commit(t *task, r *run) {
	oldReads := t.reads
	oldWrites := t.writes
	t.reads = nil
	t.writes = nil
	t.effects = r.effects
	for _, c := range oldReads {
		delete(c.readers, t)
	}
	for _, c := range r.reads {
		if _, known := c.readers[t]; !known {
			if c.readers == nil {
				c.readers = map[*task]struct{}{}
			}
			c.readers[t] = struct{}{}
			t.reads = append(t.reads, c)
		}
	}
	for k, value := range r.writes {
		c := g.cell(k)
		t.writes = append(t.writes, c)
		if old, had := c.values[t]; !had || !reflect.DeepEqual(old, value) {
			if c.values == nil {
				c.values = map[*task]any{}
			}
			c.values[t] = value
			g.changed(c)
		}
	}
	for _, c := range oldWrites {
		if _, still := r.writes[c.key]; !still {
			delete(c.values, t)
			g.changed(c)
			g.release(c)
		}
	}
	for _, c := range oldReads {
		g.release(c)
	}
}

func (g *graph) changed(c *cell) {
	g.wakeReaders(c)
	g.trigger(c.key.of, c.key.id)
	g.touchedNames = g.touchedNames || c.key.of == any(nameRequests)
	if c.key.of == any(rows) {
		if g.touchedRows == nil {
			g.touchedRows = map[routing.Key]struct{}{}
		}
		g.touchedRows[routing.Key{Table: routing.Table(c.key.part), ID: c.key.id}] = struct{}{}
	}
}

func (g *graph) cell(k key) *cell {
	c := g.cells[k]
	if c == nil {
		c = &cell{key: k}
		g.cells[k] = c
		if v, ok := k.of.(viewer); ok {
			c.viewed = v.compute(g.objects[k.id])
			g.views[k.id] = append(g.views[k.id], c)
		}
	}
	return c
}

// release forgets a cell that no task uses.
func (g *graph) release(c *cell) {
	if len(c.readers) > 0 || len(c.values) > 0 {
		return
	}
	delete(g.cells, c.key)
	if _, ok := c.key.of.(viewer); ok {
		id := c.key.id
		g.views[id] = slices.DeleteFunc(g.views[id], func(other *cell) bool { return other == c })
		if len(g.views[id]) == 0 {
			delete(g.views, id)
		}
	}
}
