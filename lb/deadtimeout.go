package lb

import "time"

// AnnotationDeadTimeout is how long a backend's node or cluster must be dead
// before open TCP connections to the backend are reset. "0s" disables resets.
// It applies at L4 and at L7.
const AnnotationDeadTimeout = "causeway.io/dead-backend-timeout"

// DefaultDeadTimeout outlasts a short partition, which TCP survives.
const DefaultDeadTimeout = 10 * time.Second

// MaxDeadTimeout is the longest that [AnnotationDeadTimeout] accepts.
const MaxDeadTimeout = time.Hour

var parseDeadTimeout = duration(time.Second, MaxDeadTimeout, true, func(o *L7Options) *time.Duration {
	return &o.DeadTimeout
})

// DeadTimeout returns the service's [AnnotationDeadTimeout], or 0 if its
// connections are never reset. A missing or invalid value yields the default.
func (v ServiceView) DeadTimeout() time.Duration {
	options := L7Options{DeadTimeout: DefaultDeadTimeout}
	if s := v.governing(); s != nil {
		annotations, _ := v.routedAnnotations(s)
		if value, ok := annotations[AnnotationDeadTimeout]; ok {
			_ = parseDeadTimeout(&options, value) // reported where the service is declared
		}
	}
	return options.DeadTimeout
}
