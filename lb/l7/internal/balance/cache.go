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

// valueCache caches other packages' values on an endpoint or port, which saves a
// lookup per request.
type valueCache struct {
	initMu sync.Mutex
	values [kinds]atomic.Pointer[any]
}

// Keep returns the cached value of the given kind, creating it on first use.
// Later calls take no lock.
func (k *valueCache) Keep(kind int, make func() any) any {
	if kept := k.values[kind].Load(); kept != nil {
		return *kept
	}
	k.initMu.Lock()
	defer k.initMu.Unlock()
	if kept := k.values[kind].Load(); kept != nil {
		return *kept
	}
	made := make()
	k.values[kind].Store(&made)
	return made
}
