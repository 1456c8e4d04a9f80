package lb

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"causeway/internal/validate"
)

// Limits on annotation values.
const (
	maxClusters      = 255 // the number of cluster IDs
	maxClusterWeight = 1_000_000
	maxHealthPath    = 1024 // bytes
)

// token matches header and cookie names (RFC 9110 section 5.6.2, RFC 6265
// section 4.1.1).
var token = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile("^[!#$%&'*+.^_`|~0-9A-Za-z-]{1,128}$") })

// grpcService matches a full protobuf service name. It is lenient, because
// servers may register other names.
var grpcService = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[A-Za-z0-9_./-]{1,256}$`) })

// number returns a parser for an integer followed by unit.
func number(lowest, highest uint64, unit string, field func(*L7Options) *int) l7Annotation {
	return func(o *L7Options, value string) error {
		digits, ok := strings.CutSuffix(value, unit)
		n, err := strconv.ParseUint(digits, 10, 32)
		if !ok || err != nil || n < lowest || n > highest {
			return fmt.Errorf("an integer from %d%s to %d%s", lowest, unit, highest, unit)
		}
		*field(o) = int(n)
		return nil
	}
}

// duration returns a parser for a Go duration. If none is set, it also accepts
// 0, which disables the setting.
func duration(lowest, highest time.Duration, none bool, field func(*L7Options) *time.Duration) l7Annotation {
	return func(o *L7Options, value string) error {
		d, err := time.ParseDuration(value)
		if err == nil && none && d == 0 {
			*field(o) = 0
			return nil
		}
		if err != nil || d < lowest || d > highest {
			allowed := fmt.Sprintf("a duration from %s to %s, such as 500ms or 1m30s", lowest, highest)
			if none {
				allowed += "; 0s for none"
			}
			return errors.New(allowed)
		}
		*field(o) = d
		return nil
	}
}

// parseWeights reads "east=90,west=10".
func parseWeights(o *L7Options, value string) error {
	allowed := fmt.Errorf("CLUSTER=WEIGHT for each of 1 to %d different clusters, such as \"east=90,west=10\", "+
		"with weights from 0 to %d that are not all 0",
		maxClusters, maxClusterWeight)
	parts := list(value)
	if len(parts) > maxClusters {
		return allowed
	}
	var weights []ClusterWeight
	sum := 0
	for _, part := range parts {
		cluster, text, _ := strings.Cut(part, "=")
		weight, err := strconv.ParseUint(text, 10, 32)
		if err != nil || weight > maxClusterWeight || validate.Name("cluster", cluster) != nil {
			return allowed
		}
		if slices.ContainsFunc(weights, func(w ClusterWeight) bool { return w.Cluster == cluster }) {
			return allowed
		}
		weights = append(weights, ClusterWeight{cluster, int(weight)})
		sum += int(weight)
	}
	if sum == 0 {
		return allowed
	}
	slices.SortFunc(weights, func(a, b ClusterWeight) int { return cmp.Compare(a.Cluster, b.Cluster) })
	o.Weights = weights
	return nil
}

// parseFailover reads "east,west,north".
func parseFailover(o *L7Options, value string) error {
	allowed := fmt.Errorf("the names of 1 to %d different clusters in order, such as \"east,west,north\"", maxClusters)
	parts := list(value)
	if len(parts) > maxClusters {
		return allowed
	}
	for i, cluster := range parts {
		if validate.Name("cluster", cluster) != nil || slices.Contains(parts[:i], cluster) {
			return allowed
		}
	}
	o.Failover = parts
	return nil
}

// parseHash reads "header:NAME" or "cookie:NAME".
func parseHash(o *L7Options, value string) error {
	kind, name, _ := strings.Cut(value, ":")
	if (kind != "header" && kind != "cookie") || !token().MatchString(name) {
		return errors.New("header:NAME or cookie:NAME, where NAME is an HTTP token of at most 128 characters")
	}
	o.Algorithm = Hashed
	if kind == "cookie" {
		o.HashCookie = name
	} else {
		o.HashHeader = strings.ToLower(name) // HTTP/2 header names are lowercase
	}
	return nil
}

// parseRetryOn reads the condition that is retried in addition to the safe ones.
func parseRetryOn(o *L7Options, value string) error {
	if value != "unavailable" {
		return errors.New("unavailable, which retries gRPC calls that fail with that status")
	}
	o.RetryUnavailable = true
	return nil
}

// parseHealth reads "http:/PATH", "grpc", "grpc:SERVICE" or "tcp".
func parseHealth(o *L7Options, value string) error {
	kind, field, more := strings.Cut(value, ":")
	switch {
	case kind == "http" && isPath(field):
		o.Health.Kind = HealthHTTP
		o.Health.Path = field
	case kind == "grpc" && !more:
		o.Health.Kind = HealthGRPC
	case kind == "grpc" && grpcService().MatchString(field):
		o.Health.Kind = HealthGRPC
		o.Health.Service = field
	case kind == "tcp" && !more:
		o.Health.Kind = HealthTCP
	default:
		return fmt.Errorf("http:/PATH with a URL-encoded path of at most %d bytes, grpc, grpc:SERVICE or tcp",
			maxHealthPath)
	}
	return nil
}

// isPath reports whether p is safe to write into a request line verbatim.
// Otherwise it could inject a header or end the request.
func isPath(p string) bool {
	if len(p) > maxHealthPath || !strings.HasPrefix(p, "/") {
		return false
	}
	for i := range len(p) {
		if p[i] <= ' ' || p[i] >= 0x7f || p[i] == '#' {
			return false
		}
	}
	_, err := url.ParseRequestURI(p)
	return err == nil
}
