package identity

import (
	"cmp"
	"fmt"

	"causeway/internal/clusterlabels"
)

// Locality is where a node runs. Empty fields are unknown.
type Locality struct {
	Region string `json:"region,omitempty"`
	// Zone is the name that the node's own cluster uses, as in topology hints.
	Zone string `json:"zone,omitempty"`
	// ZoneID names the physical zone. AWS and Azure map zone names to physical
	// zones differently in each account.
	ZoneID string `json:"zoneID,omitempty"`
}

// Crossing is the widest border between two localities.
type Crossing string

const (
	CrossesNothing Crossing = "none"
	CrossesZone    Crossing = "zone"
	CrossesRegion  Crossing = "region"
	CrossesUnknown Crossing = "unknown"
)

// To returns what traffic between l and other crosses. Zones are compared by ID
// if both have one. Names are comparable only within a region, or without any.
func (l Locality) To(other Locality) Crossing {
	a := l.Zone
	b := other.Zone
	switch {
	case l.Region != other.Region && l.Region != "" && other.Region != "":
		return CrossesRegion
	case l.ZoneID != "" && other.ZoneID != "":
		a = l.ZoneID
		b = other.ZoneID
	case l.Region != other.Region || a == "" || b == "":
		return CrossesUnknown
	}
	if a == b {
		return CrossesNothing
	}
	return CrossesZone
}

// SameZone reports whether both are known to be in one zone.
func (l Locality) SameZone(other Locality) bool { return l.To(other) == CrossesNothing }

// Or fills the empty fields of l from defaults. A zone's ID does not carry over
// to another zone.
func (l Locality) Or(defaults Locality) Locality {
	if l.Zone == "" || l.Zone == defaults.Zone {
		l.Zone = defaults.Zone
		l.ZoneID = cmp.Or(l.ZoneID, defaults.ZoneID)
	}
	l.Region = cmp.Or(l.Region, defaults.Region)
	return l
}

// Sanitized clears the fields that are not label values. They reach metrics and
// terminals, but an invalid one must not cost a node its routes.
func (l Locality) Sanitized() Locality {
	for _, field := range []*string{&l.Region, &l.Zone, &l.ZoneID} {
		if CheckLabelValue("", *field) != nil {
			*field = ""
		}
	}
	return l
}

// AnnouncedLabels returns the labels that the node gives its cluster.
func (n *Node) AnnouncedLabels() clusterlabels.ClusterLabels {
	if n.Locality.Region == "" {
		return n.ClusterLabels
	}
	return n.ClusterLabels.Or(clusterlabels.ClusterLabels(clusterlabels.LabelRegion + "=" + n.Locality.Region))
}

// CheckLabelValue verifies that a setting is empty or a Kubernetes label value.
func CheckLabelValue(setting, value string) error {
	if value != "" && !labelValue().MatchString(value) {
		return fmt.Errorf(`%s %s is not a label value (at most 63 letters, digits, "-", "_" and ".")`,
			setting, quote(value))
	}
	return nil
}
