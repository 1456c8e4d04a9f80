package gossip

// callQueue collects the calls that must wait until Gossip.mu is released:
// sends, and callbacks that may take other locks.
type callQueue struct{ calls []func() }

func (q *callQueue) add(f func()) { q.calls = append(q.calls, f) }

// take empties the queue and returns its calls, in order.
func (q *callQueue) take() []func() {
	calls := q.calls
	q.calls = nil
	return calls
}
