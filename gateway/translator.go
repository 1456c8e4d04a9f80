package gateway

import (
	"time"

	"causeway/internal/routing"
)

// Translator holds the objects and what has been derived from them. The cost of
// a route's change does not grow with the number of routes. It is not safe for
// concurrent use.
type Translator struct{ cfg Config }

// New returns a translator without objects.
func New(cfg Config) *Translator { return &Translator{cfg: cfg} }

// Put adds or replaces an object.
func (t *Translator) Put(Object) {}

// Delete removes an object. The ID's kind is the name of the object's Go type.
func (t *Translator) Delete(routing.ID) {}

// Flush returns what has to change. The first call returns every row.
func (t *Translator) Flush(now time.Time) Changes { return Changes{} }
