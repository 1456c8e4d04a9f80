package lb

import (
	"fmt"
	"strings"
	"time"

	"causeway/internal/validate"
)

// Annotations that configure an L7 Service, in addition to Cilium's.
const (
	AnnotationClusters          = "causeway.io/clusters"
	AnnotationFailover          = "causeway.io/failover"
	AnnotationFailoverStrict    = "causeway.io/failover-strict"
	AnnotationL7Hash            = "causeway.io/l7-hash"
	AnnotationL7Health          = "causeway.io/l7-health"
	AnnotationL7HealthInterval  = "causeway.io/l7-health-interval"
	AnnotationL7HealthTimeout   = "causeway.io/l7-health-timeout"
	AnnotationL7Retries         = "causeway.io/l7-retries"
	AnnotationL7RetryBudget     = "causeway.io/l7-retry-budget"
	AnnotationL7RetryOn         = "causeway.io/l7-retry-on"
	AnnotationL7TryTimeout      = "causeway.io/l7-try-timeout"
	AnnotationL7Timeout         = "causeway.io/l7-timeout"
	AnnotationL7IdleTimeout     = "causeway.io/l7-idle-timeout"
	AnnotationL7MaxConnections  = "causeway.io/l7-max-connections"
	AnnotationL7MaxPending      = "causeway.io/l7-max-pending"
	AnnotationL7OutlierFailures = "causeway.io/l7-outlier-failures"
	AnnotationL7EjectFor        = "causeway.io/l7-eject-for"
	AnnotationL7MaxEjected      = "causeway.io/l7-max-ejected"
	AnnotationL7SlowStart       = "causeway.io/l7-slow-start"
)

// L7Options holds a service's L7 settings, parsed from its annotations with
// defaults applied.
type L7Options struct {
	Algorithm L7Algorithm `json:"algorithm"`
	// HashHeader or HashCookie names the hash input if Algorithm is Hashed.
	HashHeader string `json:"hashHeader,omitempty"`
	HashCookie string `json:"hashCookie,omitempty"`
	// HashClient makes the client's IP that input.
	HashClient bool     `json:"hashClient,omitempty"`
	Affinity   Affinity `json:"affinity"`
	// Weights is sorted by cluster name. Unlisted clusters receive traffic only
	// if no listed cluster has a healthy backend.
	Weights []ClusterWeight `json:"weights,omitempty"`
	// Failover lists clusters in priority order; unlisted ones come last. It is
	// mutually exclusive with Weights.
	Failover []string `json:"failover,omitempty"`
	// StrictFailover keeps all requests in the first cluster of Failover that has a ready
	// and reachable backend, whatever becomes of them.
	StrictFailover bool `json:"strictFailover,omitempty"`
	// Prefer has the label keys from which the agent derives Tiers.
	Prefer []string `json:"prefer,omitempty"`
	// Tiers is like Failover, but the backends of one tier's clusters share its
	// traffic equally.
	Tiers [][]string `json:"tiers,omitempty"`
	// MinReady replaces [DefaultMinReady], and enables spillover outside the proxy.
	MinReady Threshold   `json:"minReady,omitzero"`
	Health   HealthCheck `json:"health,omitzero"`
	// Retries is the maximum number of retries per request. RetryBudget limits
	// retries to a percentage of all requests.
	Retries     int `json:"retries"`
	RetryBudget int `json:"retryBudget"`
	// RetryUnavailable allows retrying gRPC calls that a backend fails with
	// UNAVAILABLE. It is opt-in because the handler may already have run.
	RetryUnavailable bool `json:"retryUnavailable,omitempty"`
	// TryTimeout limits each attempt's wait for the start of the response, and
	// Timeout the whole request. Both are in nanoseconds; 0 means no limit.
	TryTimeout time.Duration `json:"tryTimeout,omitempty"`
	Timeout    time.Duration `json:"timeout,omitempty"`
	// IdleTimeout limits inactivity in an HTTP/1 request once its body or
	// response has started, or after an upgrade. It is in nanoseconds; 0 means no
	// limit.
	IdleTimeout time.Duration `json:"idleTimeout,omitempty"`
	// MaxConnections limits connections to one backend, and MaxPending the
	// requests waiting for such a connection. Both apply per proxy.
	MaxConnections int `json:"maxConnections"`
	MaxPending     int `json:"maxPending"`
	// OutlierFailures consecutive failures eject a backend for EjectFor, and
	// longer on each repeat; 0 disables ejection. At most MaxEjected percent of
	// the backends are ejected. 0 also disables failover by results.
	OutlierFailures int           `json:"outlierFailures"`
	EjectFor        time.Duration `json:"ejectFor"` // nanoseconds
	MaxEjected      int           `json:"maxEjected"`
	// SlowStart is the time in nanoseconds over which a new backend ramps up from
	// a tenth to its full share; 0 disables it.
	SlowStart time.Duration `json:"slowStart,omitempty"`
	// DeadTimeout is [AnnotationDeadTimeout] in nanoseconds; 0 means never.
	DeadTimeout time.Duration `json:"deadTimeout,omitempty"`
}

// DefaultL7Options returns the options of a service annotated only with "lb-l7:
// enabled".
func DefaultL7Options() L7Options {
	return L7Options{
		Algorithm: RoundRobin, Affinity: AffinityNone,
		Retries: 2, RetryBudget: 20,
		MaxConnections: 16384, MaxPending: 1024,
		OutlierFailures: 5, EjectFor: 10 * time.Second, MaxEjected: 50,
		DeadTimeout: DefaultDeadTimeout,
	}
}

// Health check defaults.
const (
	defaultHealthInterval = 2 * time.Second
	defaultHealthTimeout  = time.Second
)

// l7Annotation parses one annotation into options. Its error describes the
// allowed values, and follows "want" in the message.
type l7Annotation func(o *L7Options, value string) error

// l7Annotations apply to requests that a proxy balances: with AnnotationL7, or
// by a route. Those without "l7" in their name apply at L4 too.
var l7Annotations = map[string]l7Annotation{
	AnnotationClusters:  parseWeights,
	AnnotationFailover:  parseFailover,
	AnnotationMinReady:  parseMinReady,
	AnnotationPrefer:    parsePrefer,
	AnnotationL7Hash:    parseHash,
	AnnotationL7Health:  parseHealth,
	AnnotationL7RetryOn: parseRetryOn,

	AnnotationDeadTimeout: parseDeadTimeout,
	AnnotationL7HealthInterval: duration(100*time.Millisecond, 5*time.Minute, false, func(o *L7Options) *time.Duration {
		return &o.Health.Interval
	}),
	AnnotationL7HealthTimeout: duration(10*time.Millisecond, 5*time.Minute, false, func(o *L7Options) *time.Duration {
		return &o.Health.Timeout
	}),
	AnnotationL7Retries:     number(0, 10, "", func(o *L7Options) *int { return &o.Retries }),
	AnnotationL7RetryBudget: number(0, 100, "%", func(o *L7Options) *int { return &o.RetryBudget }),
	AnnotationL7TryTimeout: duration(time.Millisecond, 24*time.Hour, true, func(o *L7Options) *time.Duration {
		return &o.TryTimeout
	}),
	AnnotationL7Timeout: duration(time.Millisecond, 24*time.Hour, true,
		func(o *L7Options) *time.Duration { return &o.Timeout }),
	AnnotationL7IdleTimeout: duration(time.Second, 24*time.Hour, true, func(o *L7Options) *time.Duration {
		return &o.IdleTimeout
	}),
	AnnotationL7MaxConnections:  number(1, 1_000_000, "", func(o *L7Options) *int { return &o.MaxConnections }),
	AnnotationL7MaxPending:      number(0, 1_000_000, "", func(o *L7Options) *int { return &o.MaxPending }),
	AnnotationL7OutlierFailures: number(0, 1000, "", func(o *L7Options) *int { return &o.OutlierFailures }),
	AnnotationL7EjectFor: duration(100*time.Millisecond, time.Hour, false,
		func(o *L7Options) *time.Duration { return &o.EjectFor }),
	AnnotationL7MaxEjected: number(0, 100, "%", func(o *L7Options) *int { return &o.MaxEjected }),
	AnnotationL7SlowStart: duration(time.Millisecond, time.Hour, true,
		func(o *L7Options) *time.Duration { return &o.SlowStart }),
}

// parseL7 combines individually validated annotations into options.
func parseL7(annotations map[string]string, affinity Affinity) (L7Options, error) {
	o := DefaultL7Options()
	o.Affinity = affinity
	for key, parse := range l7Annotations {
		if value, ok := annotations[key]; ok {
			if err := parse(&o, value); err != nil {
				return L7Options{}, fmt.Errorf("annotation %s: want %w", key, err)
			}
		}
	}

	if algorithm, ok := annotations[AnnotationL7Algorithm]; ok && o.Algorithm != Hashed {
		o.Algorithm = L7Algorithm(algorithm)
	}

	o.StrictFailover = annotations[AnnotationFailoverStrict] == "true"
	if err := checkConflicts(annotations, o); err != nil {
		return L7Options{}, err
	}
	return withHealthDefaults(annotations, o)
}

// checkConflicts rejects contradictory annotations, because one would silently
// override the other.
func checkConflicts(annotations map[string]string, o L7Options) error {
	both := func(a, b string) error {
		return fmt.Errorf("annotations %s: %s and %s: %s contradict each other; remove one",
			a, validate.Quote(annotations[a]), b, validate.Quote(annotations[b]))
	}
	has := func(key string) bool { _, ok := annotations[key]; return ok }
	switch {
	case has(AnnotationL7Hash) && has(AnnotationL7Algorithm):
		return both(AnnotationL7Hash, AnnotationL7Algorithm)
	case has(AnnotationClusters) && has(AnnotationFailover):
		return both(AnnotationClusters, AnnotationFailover)
	case has(AnnotationClusters) && o.Affinity != AffinityNone:
		return both(AnnotationClusters, AnnotationAffinity)
	case has(AnnotationFailover) && o.Affinity != AffinityNone:
		return both(AnnotationFailover, AnnotationAffinity)
	case has(AnnotationPrefer) && has(AnnotationClusters):
		return both(AnnotationPrefer, AnnotationClusters)
	case has(AnnotationPrefer) && has(AnnotationFailover):
		return both(AnnotationPrefer, AnnotationFailover)
	case has(AnnotationPrefer) && o.Affinity != AffinityNone:
		return both(AnnotationPrefer, AnnotationAffinity)
	case o.StrictFailover && has(AnnotationMinReady):
		return both(AnnotationFailoverStrict, AnnotationMinReady)
	case o.StrictFailover && !has(AnnotationFailover):
		return fmt.Errorf("annotation %s needs the order of the clusters in %s; add that, or remove this one",
			AnnotationFailoverStrict, AnnotationFailover)
	case o.Timeout > 0 && o.TryTimeout > o.Timeout:
		return fmt.Errorf("annotation %s: %s is longer than %s: %s; make it shorter",
			AnnotationL7TryTimeout, validate.Quote(annotations[AnnotationL7TryTimeout]),
			AnnotationL7Timeout, validate.Quote(annotations[AnnotationL7Timeout]))
	}
	return nil
}

func withHealthDefaults(annotations map[string]string, o L7Options) (L7Options, error) {
	if o.Health.Kind == HealthNone {
		for _, key := range []string{AnnotationL7HealthInterval, AnnotationL7HealthTimeout} {
			if value, ok := annotations[key]; ok {
				return L7Options{}, fmt.Errorf(
					"annotation %s: %s has no effect without %s; add that, or remove this one",
					key, validate.Quote(value), AnnotationL7Health)
			}
		}
		return o, nil
	}

	if o.Health.Interval == 0 {
		o.Health.Interval = max(defaultHealthInterval, o.Health.Timeout)
	}

	o.Health.FixedTimeout = o.Health.Timeout == o.Health.defaultTimeout()
	if o.Health.Timeout == 0 {
		o.Health.Timeout = o.Health.defaultTimeout()
	}

	if o.Health.Timeout > o.Health.Interval {
		return L7Options{}, fmt.Errorf(
			"annotation %s: %s is longer than %s: %s; a check must end before the next one begins",
			AnnotationL7HealthTimeout,
			validate.Quote(annotations[AnnotationL7HealthTimeout]), AnnotationL7HealthInterval,
			validate.Quote(annotations[AnnotationL7HealthInterval]))
	}
	return o, nil
}

// list splits "a, b" at commas and trims the parts.
func list(value string) []string {
	parts := strings.Split(value, ",")
	for i := range parts {
		parts[i] = strings.TrimSpace(parts[i])
	}
	return parts
}
