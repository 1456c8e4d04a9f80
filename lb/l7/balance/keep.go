package balance

import (
	"sync"
	"sync/atomic"
)

// Kinds of values cached on an endpoint or port.
const (
	KeepHTTP1 = iota
	KeepHTTP2
	KeepTranslated
	KeepCounts
	KeepHealth
	KeepOffer
	kinds
)

// keeper caches other packages' values on an endpoint or port, which saves a
// lookup per request.
type keeper struct {
	making sync.Mutex
	kept   [kinds]atomic.Pointer[any]
}

// Keep returns the cached value of the given kind, creating it on first use.
// Later calls take no lock.
func (k *keeper) Keep(kind int, make func() any) any {
	if kept := k.kept[kind].Load(); kept != nil {
		return *kept
	}
	k.making.Lock()
	defer k.making.Unlock()
	if kept := k.kept[kind].Load(); kept != nil {
		return *kept
	}
	made := make()
	k.kept[kind].Store(&made)
	return made
}
