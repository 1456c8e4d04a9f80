package identity

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"causeway/internal/codec"
	"causeway/internal/validate"
	"causeway/kvstore"
)

// ClusterInfo describes a cluster. Each cluster publishes it in its own etcd
// under ClusterKey.
type ClusterInfo struct {
	Name string    `json:"name"`
	ID   ClusterID `json:"id"`
	// PodCIDRs contain the pod CIDRs of all the cluster's nodes or, if it is
	// routed by address, the addresses of all its pods.
	PodCIDRs []netip.Prefix `json:"podCIDRs"`
	// DeclaredCIDRs are the configured pod CIDRs of a cluster that is routed by
	// address. Unlike PodCIDRs, they may have any size, and may change.
	DeclaredCIDRs []netip.Prefix `json:"declaredCIDRs,omitempty"`
	// ServiceCIDRs are the CIDRs for cluster IPs, at most one per address family. The first is
	// the default.
	ServiceCIDRs []netip.Prefix `json:"serviceCIDRs"`
	// Version is the Causeway version, for display.
	Version string `json:"version"`
	// Encryption is the cluster's encryption mode. Empty means EncryptOff.
	Encryption Encryption `json:"encryption,omitempty"`
	// Capabilities advertises to peers the features that all the cluster's
	// nodes support.
	Capabilities []string `json:"capabilities,omitempty"`
	// VXLANPort is the UDP port of its tunnels; 0 if its agents do not announce it. Each node's
	// entry has its own port, so clusters may differ.
	VXLANPort uint16 `json:"vxlanPort,omitempty"`
}

// EncryptionMode returns the cluster's encryption mode, which is never empty.
func (c ClusterInfo) EncryptionMode() Encryption { return cmp.Or(c.Encryption, EncryptOff) }

// EncodeCluster returns the stored form of c, for ClusterKey.
func EncodeCluster(c ClusterInfo) []byte { return encode(c) }

// DecodeCluster decodes and validates the entry at ClusterKey. Errors are
// suitable for showing to users.
func DecodeCluster(key string, value []byte) (ClusterInfo, error) {
	var c ClusterInfo
	if key != ClusterKey {
		return ClusterInfo{}, fmt.Errorf("cluster entry: key %s is not %s", quote(key), ClusterKey)
	}
	err := codec.Unmarshal(value, &c)
	if err == nil {
		err = CheckCluster(c)
	}
	if err != nil {
		return ClusterInfo{}, fmt.Errorf("cluster entry: %w", err)
	}
	return c, nil
}

// CheckCluster validates c. It is used both before writing and after reading. It allows 1
// to 16 disjoint pod CIDRs (0 to MaxPodRanges if the cluster is routed by address), and up
// to 64 capabilities. Each of those, like the version, has up to 64 letters, digits and
// "-_.+".
func CheckCluster(c ClusterInfo) error {
	if err := validate.Name("cluster", c.Name); err != nil {
		return err
	}
	if c.ID == 0 {
		return errors.New("cluster ID is missing")
	}
	if err := checkClusterCIDRs(c); err != nil {
		return err
	}
	if err := checkServiceCIDRs(c); err != nil {
		return err
	}
	if err := checkPlain("version", c.Version); err != nil {
		return err
	}
	if c.Encryption != "" {
		if _, err := ParseEncryption(string(c.Encryption)); err != nil {
			return err
		}
	}
	if len(c.Capabilities) > MaxCapabilities {
		return fmt.Errorf("%d capabilities, at most %d are allowed", len(c.Capabilities), MaxCapabilities)
	}
	for _, capability := range c.Capabilities {
		if err := checkPlain("capability", capability); err != nil {
			return err
		}
	}
	return nil
}

// checkServiceCIDRs requires one or two CIDRs, of different families, that
// overlap no pod CIDR.
func checkServiceCIDRs(c ClusterInfo) error {
	if len(c.ServiceCIDRs) == 0 || len(c.ServiceCIDRs) > 2 {
		return fmt.Errorf("%d service CIDRs; want one, or one IPv4 and one IPv6", len(c.ServiceCIDRs))
	}
	for i, s := range c.ServiceCIDRs {
		if err := checkPrefix(s); err != nil {
			return fmt.Errorf("service CIDR: %w", err)
		}
		if i == 1 && s.Addr().Is4() == c.ServiceCIDRs[0].Addr().Is4() {
			return fmt.Errorf("service CIDRs %s and %s are in the same IP family", c.ServiceCIDRs[0], s)
		}
		for _, p := range c.PodCIDRs {
			if p.Overlaps(s) {
				return fmt.Errorf("pod CIDR %s and service CIDR %s overlap", p, s)
			}
		}
	}
	return nil
}

// Heartbeat records when a node wrote to etcd, by that node's clock. It is
// stored at HeartbeatKey, and at a SyncedKey, where it records when the node
// finished publishing its entries.
type Heartbeat struct {
	At   time.Time `json:"at"` // RFC 3339 with nanoseconds, UTC
	Node string    `json:"node"`
}

// EncodeHeartbeat returns the stored form of h, for HeartbeatKey or SyncedKey.
func EncodeHeartbeat(h Heartbeat) []byte {
	h.At = h.At.UTC()
	return encode(h)
}

// DecodeHeartbeat decodes the entry at HeartbeatKey. Errors are suitable for
// showing to users.
func DecodeHeartbeat(key string, value []byte) (Heartbeat, error) {
	if key != HeartbeatKey {
		return Heartbeat{}, fmt.Errorf("heartbeat entry: key %s is not %s", quote(key), HeartbeatKey)
	}
	h, err := decodeHeartbeat(value)
	if err != nil {
		return Heartbeat{}, fmt.Errorf("heartbeat entry: %w", err)
	}
	return h, nil
}

// DecodeSynced decodes the marker at a SyncedKey. Errors are suitable for
// showing to users.
func DecodeSynced(key string, value []byte) (Heartbeat, error) {
	h, err := decodeSynced(key, value)
	if err != nil {
		return Heartbeat{}, fmt.Errorf("synced entry %s: %w", entryName(key, "synced/"), err)
	}
	return h, nil
}

func decodeSynced(key string, value []byte) (Heartbeat, error) {
	parts, err := splitKey(key, kvstore.Prefix+"synced/", 2)
	if err != nil {
		return Heartbeat{}, err
	}
	if err := validate.Name("cluster", parts[0]); err != nil {
		return Heartbeat{}, err
	}
	h, err := decodeHeartbeat(value)
	if err != nil {
		return Heartbeat{}, err
	}
	if h.Node != parts[1] && parts[1] != ServicesMark {
		return Heartbeat{}, fmt.Errorf("the value is for node %s, but the key is for %s", h.Node, quote(parts[1]))
	}
	return h, nil
}

func decodeHeartbeat(value []byte) (Heartbeat, error) {
	var h Heartbeat
	if err := codec.Unmarshal(value, &h); err != nil {
		return Heartbeat{}, err
	}
	h.At = h.At.UTC()
	if year := h.At.Year(); year < 2000 || year >= 3000 {
		return Heartbeat{}, fmt.Errorf("time %s is not plausible", h.At.Format(time.RFC3339Nano))
	}
	return h, validate.Name("node", h.Node)
}
