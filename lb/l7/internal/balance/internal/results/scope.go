package results

import "slices"

// Kind identifies requests that are alike: those of one caller for one path. Both
// are hashes.
type Kind struct{ Caller, Path uint64 }

// Scope is the set of requests to which a conclusion applies. It is never wider than
// its evidence, so that one caller or path cannot affect the others.
type Scope struct{ callers, paths keys }

// Covers reports whether requests of a kind are in the scope.
func (s Scope) Covers(k Kind) bool { return s.callers.has(k.Caller) && s.paths.has(k.Path) }

// Merge returns a scope that contains both.
func (s Scope) Merge(other Scope) Scope {
	return Scope{s.callers.merge(other.callers), s.paths.merge(other.paths)}
}

// keys lists a few callers or paths. It is nil for all.
type keys []uint64

func (k keys) has(key uint64) bool { return k == nil || slices.Contains(k, key) }

// merge returns all unless the keys are the same, because independent failures have
// then confirmed each other.
func (k keys) merge(other keys) keys {
	if !slices.Equal(k, other) {
		return nil
	}
	return k
}

// Evidence counts results by caller and by path, in constant space.
type Evidence struct {
	total          count
	callers, paths breakdown
}

// Add counts a request.
func (e *Evidence) Add(k Kind, failed bool) {
	const memory = 1024 // requests
	if e.total.failed+e.total.served >= memory {
		e.halve()
	}

	e.total.add(failed)
	e.callers.add(k.Caller, failed)
	e.paths.add(k.Path, failed)
}

// Failures returns the number of failed requests.
func (e *Evidence) Failures() int { return e.total.failed }

// Scope returns the requests that the failures say something about.
func (e *Evidence) Scope() Scope { return Scope{e.failingKeys(&e.callers), e.failingKeys(&e.paths)} }

func (e *Evidence) failingKeys(b *breakdown) keys {
	if worst, others := b.worst(e.total); !e.failsToo(others) {
		return keys{worst}
	}

	var failing keys
	rest := e.total
	for _, entry := range b {
		if entry.mostlyFailed() {
			failing = append(failing, entry.key)
			rest = rest.without(entry.count)
		}
	}

	if rest.served >= 2 && !rest.mostlyFailed() {
		return failing
	}
	return nil
}

// resembles reports whether a request is like those that have failed. If the same few
// callers or paths keep failing, it must have one of them.
func (e *Evidence) resembles(k Kind) bool {
	matches := func(b *breakdown, key uint64) bool {
		repeated := 0
		for _, entry := range b {
			if entry.failed > 1 {
				repeated += entry.failed
			}
		}
		return b.of(key).mostlyFailed() || 2*repeated < e.total.failed
	}
	return matches(&e.callers, k.Caller) && matches(&e.paths, k.Path)
}

// failsToo reports whether the requests besides the worst key's mostly fail. A single
// failure among many is chance.
func (e *Evidence) failsToo(others count) bool {
	return others.mostlyFailed() && (others.failed >= 2 || 3*others.failed >= e.total.failed)
}

// doubts reports whether the caller or the path of a kind has mostly failed.
func (e *Evidence) doubts(k Kind) bool {
	return e.callers.of(k.Caller).mostlyFailed() || e.paths.of(k.Path).mostlyFailed()
}

// singlesOut reports whether the caller or the path of a kind has mostly failed, while
// the other requests have not.
func (e *Evidence) singlesOut(k Kind) bool {
	alone := func(own count) bool {
		others := e.total.without(own)
		return own.mostlyFailed() && others.served > 0 && !others.mostlyFailed()
	}
	return alone(e.callers.of(k.Caller)) || alone(e.paths.of(k.Path))
}

// halve makes the counts so far weigh less.
func (e *Evidence) halve() {
	e.total.halve()
	for i := range e.callers {
		e.callers[i].halve()
		e.paths[i].halve()
	}
}

// successWeight is how many failures one success offsets. It is above 1, so that a
// cluster in which exactly half of the pods fail is left to their ejection.
const successWeight = 1.25

type count struct{ failed, served int }

func (c *count) add(failed bool) {
	if failed {
		c.failed++
	} else {
		c.served++
	}
}

func (c *count) halve() { *c = count{c.failed / 2, c.served / 2} }

func (c count) without(part count) count {
	return count{c.failed - part.failed, c.served - part.served}
}

func (c count) mostlyFailed() bool { return float64(c.failed) > successWeight*float64(c.served) }

// breakdown has the counts of the few keys with the most failures.
type breakdown [6]struct {
	key uint64
	count
}

func (b *breakdown) add(key uint64, failed bool) {
	least := &b[0]
	for i := range b {
		entry := &b[i]
		if entry.key == key && entry.count != (count{}) {
			entry.add(failed)
			return
		}
		if entry.failed < least.failed || (entry.failed == least.failed && entry.served < least.served) {
			least = entry
		}
	}

	if failed || least.failed == 0 {
		least.key = key
		least.count = count{}
		least.add(failed)
	}
}

func (b *breakdown) of(key uint64) count {
	for i := range b {
		if b[i].key == key && b[i].count != (count{}) {
			return b[i].count
		}
	}
	return count{}
}

// worst returns the key with the most failures, and the count of all other keys.
func (b *breakdown) worst(total count) (key uint64, others count) {
	worst := b[0]
	for _, entry := range b {
		if entry.failed > worst.failed {
			worst = entry
		}
	}
	return worst.key, total.without(worst.count)
}
