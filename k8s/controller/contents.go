package controller

import (
	"context"
	"log/slog"
	"reflect"
	"time"

	"causeway/internal/wait"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// contentsInterval is how long a changed password may take to apply without the gateway.
const contentsInterval = 5 * time.Second

// contentsTimeout is how long a refresh may hold up the other tasks, and contentsRetry the
// delay after a failed first read.
const contentsTimeout, contentsRetry = 2 * time.Second, 500 * time.Millisecond

// contents gives the translator the Secrets and ConfigMaps that access controls refer to. Without
// the gateway, the controller may get those by name, but neither list nor watch them.
type contents struct {
	get        func(context.Context, routing.ID) (objects.Object, error)
	translator *gateway.Translator
	log        *slog.Logger
	// known has nil for one that is missing or has never been read, which closes what it protects.
	known map[routing.ID]objects.Object
}

// fetch reads those that have become wanted. Call it before each Flush.
func (c *contents) fetch(ctx context.Context) {
	giveUp := time.Now().Add(contentsInterval)
	for more := true; more; {
		more = false
		for _, id := range c.translator.WantedContents(time.Now()) {
			if _, known := c.known[id]; known {
				continue
			}

			// After a change of the leader, a failure would close a Service that works.
			c.known[id] = nil
			more = true
			for !c.read(ctx, id) && time.Now().Before(giveUp) {
				wait.Sleep(ctx, contentsRetry)
			}
		}
	}
}

// refresh reads all again, and forgets those that nothing refers to.
func (c *contents) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, contentsTimeout)
	defer cancel()

	used := c.translator.UsedContents()
	for id := range c.known {
		if used[id] {
			c.read(ctx, id)
			continue
		}

		delete(c.known, id)
		c.translator.Delete(id)
	}
}

// read keeps the last version after an error, as a watch would. It returns false if a retry may help.
func (c *contents) read(ctx context.Context, id routing.ID) bool {
	o, err := c.get(ctx, id)
	switch {
	case err != nil && ctx.Err() == nil:
		c.log.Warn("cannot read an object that an access control refers to", "object", id.String(), "error", err)
		return false
	case err != nil, reflect.DeepEqual(o, c.known[id]):
	case o == nil:
		c.known[id] = nil
		c.translator.Delete(id)
	default:
		c.known[id] = o
		c.translator.Put(o)
	}
	return true
}

// due returns a channel that fires when it is time to refresh, or nil if there is nothing to read.
func (c *contents) due(ticker *time.Ticker) <-chan time.Time {
	if c == nil || len(c.known) == 0 {
		return nil
	}
	return ticker.C
}
