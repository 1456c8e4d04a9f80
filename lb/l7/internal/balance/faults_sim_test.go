package balance

import (
	"cmp"
	"container/heap"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// get is a request for a path.
type get string

func (get) Method() []byte      { return []byte("GET") }
func (get) Host() []byte        { return nil }
func (g get) Path() []byte      { return []byte(g) }
func (get) Field(string) []byte { return nil }

// A fault is what a pod does to a request.
type fault string

const (
	works       fault = ""
	fails500    fault = "500"
	fails503    fault = "503"
	notFound    fault = "404"
	refuses     fault = "refuses connections"
	closes      fault = "closes connections"
	hangs       fault = "hangs"
	goesQuiet   fault = "hangs after its headers"
	failsEarly  fault = "fails after its headers"
	failsAtLast fault = "fails after its first message"
	// These come after the first data. Only the first has a Content-Length.
	stalls        fault = "stalls in a sized body"
	stallsChunked fault = "stalls in a chunked body"
	breaksLate    fault = "breaks a long response"
)

// lateBreak is the age at which breaksLate does that.
const lateBreak = 11 * time.Second

// A queue is what a pod with workers does about callers that leave.
type queue string

const (
	foresees queue = "" // It starts only what it can finish in time.
	skips    queue = "skips callers that have left"
	ignores  queue = "serves callers that have left"
)

// outages are the faults that traffic must leave.
var outages = []fault{fails500, fails503, refuses, closes, hangs, goesQuiet, failsEarly, failsAtLast}

// world runs callers through each node's real balancer, in simulated time. The nodes
// are in east. No request is idempotent, so only a failure to connect is retried.
type world struct {
	chance  *rand.Rand
	now     time.Duration
	events  events
	nodes   []*Table
	pods    map[lb.TargetKey]*worldPod
	callers []*caller
	log     calls
}

type worldPod struct {
	cluster string
	// fault applies to a share of the requests whose path begins with only.
	fault fault
	share float64
	only  string
	// workers limits its concurrency, unless it is nil. Each has the time when it is done.
	workers []time.Duration
	// patience is the wait for a worker beyond which it responds with 503, or 0.
	patience time.Duration
	queue    queue
}

type caller struct {
	// ip is the last byte of its address, or 0 for a new one with each request.
	ip byte
	// path may contain %d or %s, for a new number or word with each request.
	path    string
	rate    float64 // per second, over all nodes
	timeout time.Duration
	// work is the backend's time, and watch makes it send nothing after the headers.
	work  time.Duration
	watch bool
	// streams gets its headers before it waits for a worker.
	streams bool
	// polls gets its headers only with an event. A share of events calls get one, at a
	// random time. The others get nothing, or an empty response after hold, if that is set.
	polls  bool
	events float64
	hold   time.Duration
	// lasts is the time from the first data to the end, with a part after each pause.
	lasts, pause time.Duration
	sized        bool
	// cancels makes it leave at a random time before its timeout, which is no failure.
	cancels bool
	// varies draws the work from an exponential distribution.
	varies bool
	// names is how many different words its paths have, or 0 for ever new ones.
	names            int
	grpc, noDeadline bool
	next             time.Duration
}

func (c *caller) address() uint64 { return CallerAt(netip.AddrFrom4([4]byte{10, 0, 0, c.ip})) }

type call struct {
	at  time.Duration
	by  *caller
	pod *worldPod // of the first attempt
	ok  bool
	// blamed means that its caller's departure has counted as a failure.
	blamed bool
}

const (
	worldRTT  = 80 * time.Millisecond
	worldWork = 20 * time.Millisecond
)

var worldEpoch = time.Unix(1_800_000_000, 0)

func newWorld(seed uint64, nodes int, pods map[string]int, change func(*lb.L7Options)) *world {
	w := &world{chance: rand.New(rand.NewPCG(seed, 7)), pods: map[lb.TargetKey]*worldPod{}}
	options := lb.DefaultL7Options()
	if change != nil {
		change(&options)
	}

	updates := []state.Update{
		{Reset: true}, {Self: &state.Self{Cluster: "east"}}, {Route: &lb.Route{Port: web, Options: options}},
	}
	for _, cluster := range slices.Sorted(maps.Keys(pods)) {
		if cluster != "east" {
			updates = append(updates, state.Update{Cluster: &state.Cluster{Name: cluster, RTT: worldRTT}})
		}
		for i := range pods[cluster] {
			t := target(cluster, i+1)
			w.pods[t.TargetKey] = &worldPod{cluster: cluster}
			updates = append(updates, state.Update{Target: t})
		}
	}

	for range nodes {
		table := NewTable()
		table.now = func() time.Time { return worldEpoch.Add(w.now) }
		table.elapsed = func() time.Duration { return w.now }
		table.random = w.chance.Uint64
		table.Apply(append(updates, state.Update{Synced: true}))
		w.nodes = append(w.nodes, table)
	}
	return w
}

func (w *world) add(c caller) *caller {
	if c.path == "" {
		c.path = "/"
	}
	if c.timeout == 0 {
		c.timeout = 2 * time.Second
	}
	if c.work == 0 {
		c.work = worldWork
	}
	c.next = w.now
	w.callers = append(w.callers, &c)
	return &c
}

// set gives all pods of some clusters a fault, for all requests.
func (w *world) set(f fault, clusters ...string) { w.setSome(f, 1, "", clusters...) }

func (w *world) setSome(f fault, share float64, only string, clusters ...string) {
	for _, p := range w.pods {
		if slices.Contains(clusters, p.cluster) {
			p.fault = f
			p.share = share
			p.only = only
		}
	}
}

// answerOnce makes a single ordinary request.
func (w *world) answerOnce(path string) {
	w.call(&caller{ip: 1, path: path, timeout: time.Second, work: worldWork})
	w.run(100 * time.Millisecond)
}

func (w *world) port() *Port { return w.nodes[0].Ports()[0] }

func (w *world) after(d time.Duration, do func()) { heap.Push(&w.events, event{w.now + d, do}) }

// run returns the calls that begin in a period. Their results may come later.
func (w *world) run(length time.Duration) calls {
	const tick = 100 * time.Millisecond
	first := len(w.log)
	for end := w.now + length; w.now < end; {
		until := w.now + tick
		for _, c := range w.callers {
			for ; c.next < until; c.next += w.gap(c) {
				heap.Push(&w.events, event{c.next, func() { w.call(c) }})
			}
		}

		for len(w.events) > 0 && w.events[0].at < until {
			e := heap.Pop(&w.events).(event)
			w.now = e.at
			e.do()
		}
		w.now = until
		for _, table := range w.nodes {
			table.Tick(table.now())
		}
	}
	return w.log[first:]
}

// gap is regular for a quiet caller, whose few requests are counted one by one.
func (w *world) gap(c *caller) time.Duration {
	if c.rate < 1 {
		return time.Duration(float64(time.Second) / c.rate)
	}
	return time.Duration(w.chance.ExpFloat64() * float64(time.Second) / c.rate)
}

func (w *world) call(c *caller) {
	q := &Query{Caller: c.address(), Request: get(c.path), Hash: w.chance.Uint64()}
	if c.ip == 0 {
		q.Caller = q.Hash
	}
	q.GRPC = c.grpc
	q.NoDeadline = c.noDeadline
	number := strconv.Itoa(len(w.log))
	if c.names > 0 {
		number = strconv.Itoa(w.chance.IntN(c.names))
	}
	q.Request = get(strings.ReplaceAll(strings.Replace(c.path, "%d", number, 1), "%s", "x"+number))

	port, _ := w.nodes[w.chance.IntN(len(w.nodes))].Port(web)
	q.Hashed = port.Route().Options.Algorithm == lb.Hashed
	record := &call{at: w.now, by: c, ok: true}
	w.log = append(w.log, record)
	w.attempt(port, q, record)
}

func (w *world) attempt(port *Port, q *Query, record *call) {
	e, err := port.Pick(q)
	if err != nil {
		record.ok = false
		return
	}
	pod := w.pods[e.Target().TargetKey]
	c := record.by
	a := new(Attempt)
	if record.pod == nil {
		record.pod = pod
	}
	a.Start(e, q)

	trip := time.Millisecond
	if pod.cluster != "east" {
		trip += worldRTT
	}
	f := works
	if strings.HasPrefix(c.path, pod.only) && w.chance.Float64() < pod.share {
		f = pod.fault
	}
	if f == works && pod.patience > 0 && slices.Min(pod.workers)-w.now > pod.patience {
		f = fails503
	}
	if f == refuses {
		w.after(trip, func() {
			a.End(Failure)
			q.Tried = append(q.Tried, e)
			w.attempt(port, q, record)
		})
		return
	}

	w.respond(a, record, w.course(pod, c, f, trip))
}

// course is when the steps of a response happen, unless the caller gives up first.
type course struct {
	headers, data, end time.Duration
	// flowsUntil is when the parts of the body stop coming.
	flowsUntil time.Duration
	sized      bool
	outcome    Outcome
	// quiet means that the caller expects to leave without a response.
	quiet bool
}

const never = time.Hour

func (w *world) course(pod *worldPod, c *caller, f fault, trip time.Duration) course {
	r := course{headers: trip, data: trip + w.occupy(pod, c, f), sized: c.sized || f == stalls, outcome: Success}
	switch {
	case f == hangs:
		r.headers = never
		r.data = never
	case f == works && c.polls && w.chance.Float64() < c.events:
		r.data = trip + time.Duration(w.chance.Int64N(int64(c.work)))
		r.headers = r.data
	case f == works && c.polls:
		r.headers = never
		r.data = never
		r.end = cmp.Or(c.hold, never)
		r.quiet = true
	case f == works && !c.streams && pod.workers != nil:
		r.headers = r.data
	case f == goesQuiet, c.watch && f == works:
		r.data = never
		r.quiet = f == works
	case f == failsEarly:
		r.data = never
		r.end = trip + time.Microsecond
		r.outcome = ServerError
	case f == failsAtLast:
		r.data = trip + time.Microsecond
		r.outcome = ServerError
		r.end = r.data + time.Millisecond
	case f == stalls, f == stallsChunked:
		r.end = never
		r.flowsUntil = r.data + c.lasts/2
		return r
	case f == breaksLate:
		r.end = lateBreak
		r.outcome = Broken
	case f != works:
		r.headers = never
		r.data = never
		r.end = trip
		r.outcome = map[fault]Outcome{fails500: ServerError, fails503: Unavailable, notFound: Rejected, closes: Broken}[f]
	}

	r.end = cmp.Or(r.end, r.data+c.lasts+time.Millisecond)
	r.flowsUntil = r.end
	return r
}

func (w *world) respond(a *Attempt, record *call, r course) {
	c := record.by
	patience := c.timeout
	if c.cancels {
		patience = time.Duration(w.chance.Int64N(int64(c.timeout)))
	}
	record.ok = r.outcome == Success && (r.end <= patience || r.quiet || c.cancels)
	if r.end > patience {
		r.end = patience
		r.outcome = Abandoned
	}

	if r.headers < r.end {
		w.after(r.headers, func() {
			a.Responded(Success, true)
			a.Awaits(r.sized)
		})
	}
	for at := r.data + 1; at < r.end && (at == r.data+1 || at < r.flowsUntil); at += cmp.Or(c.pause, never) {
		w.after(at, func() {
			a.Received()
			a.Awaits(r.sized)
		})
	}
	w.after(r.end, func() {
		a.End(r.outcome)
		record.blamed = a.Wait() == Hung || a.Wait() == Stalled
	})
}

// occupy returns when a pod is done with a request.
func (w *world) occupy(p *worldPod, c *caller, f fault) time.Duration {
	work := c.work
	if c.varies {
		work = time.Duration(w.chance.ExpFloat64() * float64(work))
	}
	if p.workers == nil || f != works {
		return work
	}

	worker := &p.workers[slices.Index(p.workers, slices.Min(p.workers))]
	if wait := *worker - w.now; (p.queue == foresees && wait+work > c.timeout) || (p.queue == skips && wait > c.timeout) {
		return never // The caller leaves the queue.
	}
	*worker = max(*worker, w.now) + work
	return *worker - w.now
}

type calls []*call

func (all calls) where(keep func(*call) bool) calls {
	return slices.DeleteFunc(slices.Clone(all), func(c *call) bool { return !keep(c) })
}

func (all calls) of(by *caller) calls { return all.where(func(c *call) bool { return c.by == by }) }
func (all calls) failed() calls       { return all.where(func(c *call) bool { return !c.ok }) }

func (all calls) blamed() calls { return all.where(func(c *call) bool { return c.blamed }) }

func (all calls) in(cluster string) calls {
	return all.where(func(c *call) bool { return c.pod != nil && c.pod.cluster == cluster })
}

// percent returns the size of a part.
func (all calls) percent(part calls) float64 {
	return 100 * float64(len(part)) / float64(max(1, len(all)))
}
func (all calls) percentIn(cluster string) float64 { return all.percent(all.in(cluster)) }
func (all calls) percentFailed() float64           { return all.percent(all.failed()) }

func (all calls) String() string {
	return fmt.Sprintf("%d calls, %.1f %% in east, %.2f %% failed", len(all), all.percentIn("east"), all.percentFailed())
}
