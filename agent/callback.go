package agent

import (
	"fmt"
	"reflect"
)

// A callback is a function or a small interface that a part needs from one that is
// built on top of it. For example, the peering service delivers queries to the
// policies, and also sends theirs.
//
// The part that calls it declares it, and passes it to [runner.require]. The later
// part sets it in its Start, to a value that is ready for use. The tasks of
// [runner.Go] run only if all required callbacks are set.
type callback[T any] struct {
	value T
	isSet bool
}

func (c *callback[T]) set(value T) {
	c.value = value
	c.isSet = true
}

// get must not be called before the part that sets the callback has started.
func (c *callback[T]) get() T { return c.value }

func (c *callback[T]) check() error {
	if !c.isSet {
		return fmt.Errorf("internal error: no part of the agent provides the callback %s", reflect.TypeFor[T]())
	}
	return nil
}

// A requirement is a callback of any type.
type requirement interface{ check() error }

// require makes the agent's startup fail unless later parts set the callbacks.
func (r *runner) require(callbacks ...requirement) { r.required = append(r.required, callbacks...) }
