package sim

import (
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"time"

	"causeway/clustermesh/gossip"
)

// step is the model's time resolution. Events within a step are simultaneous.
const step = 5 * time.Millisecond

// steps converts d to steps, rounding up.
func steps(d time.Duration) int { return int((d + step - 1) / step) }

// Settings from memberlist.DefaultLANConfig that no profile changes.
const (
	indirectChecks    = 3
	pushPullThreshold = 32 // pool size above which push/pull syncs become less frequent
)

// poolModel describes a pool through which an update spreads.
type poolModel struct {
	gossip.Profile
	members int     // as counted by memberlist, including recently failed members
	live    int     // members that can receive and forward updates
	loss    float64 // independent probability per packet
	delay   int     // one way, in steps; at least one
	urgent  int     // members that a seed notifies immediately
	// exhaust continues the simulation after all members have the update, until
	// none retransmits it. Only then is the probability of missing a member
	// known.
	exhaust bool
}

// retransmitLimit returns how many times a member sends an update: memberlist's
// retransmitLimit.
func (m poolModel) retransmitLimit() int {
	return m.RetransmitMult * int(math.Ceil(math.Log10(float64(m.members+1))))
}

// suspicion is how long a suspect has to refute: memberlist's suspicionTimeout,
// the minimum of which applies from the start while SuspicionMult is 2 or less.
func (m poolModel) suspicion() time.Duration {
	scale := math.Max(1, math.Log10(math.Max(1, float64(m.members))))
	return time.Duration(float64(m.SuspicionMult) * scale * float64(m.ProbeInterval))
}

// pushPull returns the interval between a member's push/pull syncs:
// memberlist's pushPullScale.
func (m poolModel) pushPull() time.Duration {
	if m.members <= pushPullThreshold {
		return m.PushPullInterval
	}
	scale := math.Ceil(math.Log2(float64(m.members))-math.Log2(pushPullThreshold)) + 1
	return time.Duration(scale) * m.PushPullInterval
}

// seed is a group of members that learn an update by themselves, not by gossip.
type seed struct{ at, members int }

// curve records how many members have an update at each step. Members are
// interchangeable, so they are identified by rank: the r-th to learn it does so
// at curve.at(r).
type curve struct {
	first int   // step of known[0]
	known []int // how many know at the end of each step
	// missing is the log probability, given the packets sent, that a given
	// member has not received the update by the end of each step.
	missing []float64
	late    []int // steps at which members missed by gossip learn it by push/pull, ascending
}

// at returns the step at which the member with the given zero-based rank learns
// the update.
func (c *curve) at(rank int) int {
	i := sort.SearchInts(c.known, rank+1)
	if i < len(c.known) {
		return c.first + i
	}
	by := 0
	if len(c.known) > 0 {
		by = c.known[len(c.known)-1]
	}
	return c.late[rank-by]
}

// unaware returns the probability that gossip has not reached a given member by
// the end of a step. It is defined even if no member was missed in this run.
func (c *curve) unaware(at, members int) float64 {
	i := min(at-c.first, len(c.missing)-1)
	if i < 0 {
		return 1
	}
	// If the member has the update, it was one of the senders.
	return math.Exp(c.missing[i] * float64(members-1) / float64(members))
}

// last returns the step at which the last member learns the update.
func (c *curve) last() int {
	if len(c.late) > 0 {
		return c.late[len(c.late)-1]
	}
	return c.first + len(c.known) - 1
}

// sends counts one step's packets. Element b is the number of members that sent
// to b distinct targets.
type sends [maxFan + 1]int

// maxFan is the maximum number of targets to which a member sends at once.
const maxFan = 16

func (s *sends) add(o sends) {
	for b := range s {
		s[b] += o[b]
	}
}

func (s *sends) total() (packets int) {
	for b, n := range s {
		packets += b * n
	}
	return packets
}

// propagation simulates one update's propagation through a pool, step by step. It
// counts members instead of tracking each, so a million cost the same as a
// hundred.
//
// It follows memberlist's rules. Every GossipInterval, at its own phase, a
// member with the update sends it to GossipNodes members. Probes and acks carry
// it too. The member stops after retransmitLimit() transmissions.
type propagation struct {
	m        poolModel
	r        *rand.Rand
	unknown  int
	cohorts  [][]int // member counts, by [gossip tick phase][ticks since learning]
	active   int     // members in cohorts
	arrivals []sends // ring buffer, by step of arrival
	inFlight int
	hit      []uint64 // bitmap of members first reached in this step; small pools only
	missing  float64  // log probability that a given member has not been reached
}

// spread simulates the propagation of an update from seeds, which must be in
// ascending order of time. A seed that already has the update has no effect.
func spread(r *rand.Rand, m poolModel, seeds []seed) *curve {
	s := newPropagation(r, m)
	c := &curve{first: seeds[0].at, known: make([]int, 0, 128)}
	due := 0 // members in the seeds processed so far
	for at := c.first; (s.unknown > 0 || m.exhaust) &&
		(s.busy() || (len(seeds) > 0 && seeds[0].at <= at+maxStallSteps)); at++ {
		learnt := s.arrive(at)
		for len(seeds) > 0 && seeds[0].at <= at {
			// Earlier seeds have the update. Any other member may have it too.
			fresh := s.uninformed(seeds[0].members, due)
			s.unknown -= fresh
			due += seeds[0].members
			learnt += fresh
			s.push(at, fresh)
			seeds = seeds[1:]
		}
		s.send(at)
		s.assignPhases(learnt)
		c.known = append(c.known, m.live-s.unknown)
		c.missing = append(c.missing, s.missing)
	}
	c.late = s.exchange(c.first + len(c.known))
	return c
}

// maxStallSteps is the number of steps that a stalled simulation waits for its next
// seed. A later seed learned the update by a push/pull sync, which reaches all
// other members just as soon.
const maxStallSteps = 200

// maxBitmapPool is the largest pool for which the members reached in a step are
// tracked individually. In larger pools, duplicates are rare.
const maxBitmapPool = 4096

func newPropagation(r *rand.Rand, m poolModel) *propagation {
	s := &propagation{
		m: m, r: r, unknown: m.live, cohorts: make([][]int, m.phases()), arrivals: make([]sends, m.delay+1),
	}
	ticks := m.ticks()
	counts := make([]int, ticks*len(s.cohorts))
	for i := range s.cohorts {
		s.cohorts[i] = counts[i*ticks : (i+1)*ticks]
	}
	if m.members <= maxBitmapPool {
		s.hit = make([]uint64, (m.members+63)/64)
	}
	return s
}

// busy reports whether the update is still spreading.
func (s *propagation) busy() bool { return s.active > 0 || s.inFlight > 0 }

// phases returns the number of steps at which a gossip tick can fall.
func (m poolModel) phases() int { return max(1, int(m.GossipInterval/step)) }

// perTick returns the copies that a member sends per GossipInterval, in its
// gossip tick and with its probes and acks.
func (m poolModel) perTick() float64 {
	return float64(m.fanout()) + 2*float64(m.GossipInterval)/float64(m.ProbeInterval)
}

func (m poolModel) fanout() int { return min(m.GossipNodes, m.members-1, maxFan) }

// ticks returns the number of ticks for which a member retransmits an update.
func (m poolModel) ticks() int { return int(math.Ceil(float64(m.retransmitLimit()) / m.perTick())) }

// uninformed returns how many members of a new seed do not have the update yet.
func (s *propagation) uninformed(members, due int) int {
	others := s.m.live - due
	if others <= 0 {
		return 0
	}
	return min(s.unknown, binomial(s.r, members, float64(s.unknown)/float64(others)))
}

// arrive delivers this step's packets, and returns the number of members that
// learn the update from them.
func (s *propagation) arrive(at int) (learnt int) {
	slot := at % len(s.arrivals)
	packets := s.arrivals[slot]
	s.arrivals[slot] = sends{}
	total := packets.total()
	if total == 0 {
		return 0
	}
	s.inFlight -= total
	missed := s.missed(packets)
	switch {
	case total <= 64 && s.hit != nil:
		learnt = s.hits(packets)
	default:
		learnt = binomial(s.r, s.unknown, -math.Expm1(missed))
	}
	s.missing += missed
	s.unknown -= learnt
	return learnt
}

// missed returns the log probability that none of the packets reaches a given
// member.
func (s *propagation) missed(packets sends) (log float64) {
	for b, n := range packets {
		if n > 0 {
			log += float64(n) * math.Log1p(-min(1-1e-12, float64(b)*(1-s.m.loss)/float64(s.m.members-1)))
		}
	}
	return log
}

// hits samples the packets' targets, and returns the number of members reached
// for the first time.
func (s *propagation) hits(packets sends) (learnt int) {
	clear(s.hit)
	for b, n := range packets {
		for range n {
			learnt += s.sendTo(b)
		}
	}
	return learnt
}

// sendTo samples distinct targets for one member's packets, and returns the
// number reached for the first time.
func (s *propagation) sendTo(packets int) (learnt int) {
	var targets [maxFan]int
	for i := 0; i < packets; {
		target := s.r.IntN(s.m.members - 1)
		if slices.Contains(targets[:i], target) {
			continue
		}
		targets[i] = target
		i++
		if target >= s.unknown || (s.m.loss > 0 && s.r.Float64() < s.m.loss) {
			continue // the target knows or is dead, or the packet is lost
		}
		if bit := uint64(1) << (target % 64); s.hit[target/64]&bit == 0 {
			s.hit[target/64] |= bit
			learnt++
		}
	}
	return learnt
}

// send simulates the gossip of members whose tick is due, and the probes and
// acks of some others.
func (s *propagation) send(at int) {
	var out sends
	out[1] = binomial(s.r, s.active, 2*float64(step)/float64(s.m.ProbeInterval))
	cohort := s.cohorts[at%len(s.cohorts)]
	s.active -= cohort[len(cohort)-1]
	for k := len(cohort) - 1; k >= 0; k-- {
		out.add(s.tick(k, cohort[k]))
		if k > 0 {
			cohort[k] = cohort[k-1]
		}
	}
	cohort[0] = 0
	// The oldest cohort has sent its last copies, and the others have advanced
	// by one tick.
	s.enqueue(at, out)
}

// push simulates members sending an urgent update immediately.
func (s *propagation) push(at, members int) {
	if s.m.urgent > 0 {
		var out sends
		out[min(s.m.urgent, s.m.members-1, maxFan)] = members
		s.enqueue(at, out)
	}
}

func (s *propagation) enqueue(at int, out sends) {
	s.inFlight += out.total()
	s.arrivals[(at+s.m.delay)%len(s.arrivals)].add(out)
}

// tick returns the packets that members send in their k-th tick, counting from
// 0.
func (s *propagation) tick(k, members int) (out sends) {
	if members == 0 {
		return out
	}
	left := float64(s.m.retransmitLimit()) - float64(k)*s.m.perTick()
	whole := min(int(left), s.m.fanout())
	more := 0
	if whole < s.m.fanout() {
		more = binomial(s.r, members, left-float64(int(left)))
		out[whole+1] += more
	}
	out[whole] += members - more
	return out
}

// assignPhases assigns random tick phases to members that have just learned the
// update.
func (s *propagation) assignPhases(members int) {
	s.active += members
	left := len(s.cohorts) // phases
	for ; left > 1 && members > 20*left; left-- {
		here := binomial(s.r, members, 1/float64(left))
		s.cohorts[left-1][0] += here
		members -= here
	}
	for range members {
		s.cohorts[s.r.IntN(left)][0]++
	}
}

// exchange returns the steps at which members missed by gossip learn the
// update, by their own next push/pull sync or one that another member starts
// with them.
func (s *propagation) exchange(from int) (late []int) {
	interval := float64(s.m.pushPull()) / float64(step)
	for range s.unknown {
		own := s.r.Float64() * interval
		chosen := s.r.ExpFloat64() * interval
		late = append(late, from+int(min(own, chosen)))
	}
	sort.Ints(late)
	return late
}
