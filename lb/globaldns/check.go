package globaldns

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"causeway/internal/validate"
)

const (
	// maxName is the length of a domain name without the final dot (RFC 1035, 2.3.4).
	maxName = 253
	// maxObjectName leaves room for a suffix after a Kubernetes name.
	maxObjectName = 640
	// maxWeight is the limit of causeway.io/clusters.
	maxWeight = 1_000_000
	// serversLabel is the subdomain of a zone that has the names of its servers.
	serversLabel = "ns"
)

// checkCreated rejects a time that JSON can decode but not encode, such as one
// with the offset +24:00. It would break the name server's feed.
func checkCreated(t time.Time) error {
	if _, err := t.MarshalJSON(); err != nil {
		return fmt.Errorf("the creation time %s is out of range", t)
	}
	return nil
}

// CheckDomain validates a lower-case domain name without a final dot.
func CheckDomain(name string) error {
	if len(name) > maxName {
		return fmt.Errorf("the name %.60q... has %d characters; want at most %d", name, len(name), maxName)
	}
	for label := range strings.SplitSeq(name, ".") {
		if validate.Name("label", label) != nil {
			return fmt.Errorf("%q is not a domain name; want lower-case labels of a-z, 0-9 and \"-\", "+
				"separated by dots, without a final dot", name)
		}
	}
	return nil
}

// CheckHost is [CheckDomain] for a name that may begin with "*.".
func CheckHost(name string) error {
	if len(name) > maxName {
		return CheckDomain(name)
	}
	return CheckDomain(strings.TrimPrefix(name, "*."))
}

// Within reports whether name is domain or a name below it.
func Within(name, domain string) bool {
	rest, ok := strings.CutSuffix(name, domain)
	return ok && (rest == "" || strings.HasSuffix(rest, "."))
}

// ZoneOf returns the longest of zones that contains name.
func ZoneOf(name string, zones []string) (zone string, ok bool) {
	for _, z := range zones {
		if len(z) > len(zone) && Within(name, z) {
			zone = z
		}
	}
	return zone, zone != ""
}

// ServersDomain returns the domain that has the names of a zone's servers.
func ServersDomain(zone string) string { return serversLabel + "." + zone }

// ServerName returns the name of a cluster's server in a zone's NS records.
func ServerName(cluster, zone string) string { return cluster + "." + ServersDomain(zone) }

// Reserved reports whether name is kept for the zone's servers.
func Reserved(name, zone string) bool { return strings.HasSuffix(name, "."+ServersDomain(zone)) }

func checkHosts(names []string) error {
	if len(names) > MaxHosts {
		return fmt.Errorf("%d host names; want at most %d", len(names), MaxHosts)
	}
	seen := make(map[string]bool, len(names))
	for _, name := range names {
		if err := CheckHost(name); err != nil {
			return err
		}
		if seen[name] {
			return fmt.Errorf("the host name %s is listed twice", name)
		}
		seen[name] = true
	}
	return nil
}

func (id ID) check() error {
	if id == NameServerID {
		return nil
	}
	unsafe := func(r rune) bool { return r <= ' ' || r > '~' || r == '/' }
	for _, part := range []string{id.Kind, id.Name} {
		if part == "" || len(part) > maxObjectName || strings.ContainsFunc(part, unsafe) {
			return fmt.Errorf("%.60q is not an object's kind or name", part)
		}
	}
	return validate.Name("namespace", id.Namespace)
}

func (e Endpoint) check() error {
	if len(e.Addresses) > MaxAddresses {
		return fmt.Errorf("%d addresses; want at most %d", len(e.Addresses), MaxAddresses)
	}
	for _, a := range e.Addresses {
		if err := validate.Address(a); err != nil {
			return err
		}
	}
	if e.Hostname != "" {
		return CheckDomain(e.Hostname)
	}
	return nil
}

func (s Split) check() error {
	if len(s.Weights) > 0 && len(s.Failover) > 0 {
		return errors.New("it has both weights and a failover order")
	}
	for _, w := range s.Weights {
		if err := validate.Name("cluster", w.Cluster); err != nil {
			return err
		}
		if w.Weight < 0 || w.Weight > maxWeight {
			return fmt.Errorf("the weight of %s is %d; want 0 to %d", w.Cluster, w.Weight, maxWeight)
		}
	}
	for _, cluster := range s.Failover {
		if err := validate.Name("cluster", cluster); err != nil {
			return err
		}
	}
	return nil
}
