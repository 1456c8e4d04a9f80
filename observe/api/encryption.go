package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"causeway/identity"
)

// Paths of encryption and metrics.
const (
	PathEncryption = "/v1/encryption"
	PathRotate     = "/v1/encryption/rotate" // POST: rotate this node's key
	PathMetrics    = "/v1/metrics"           // Prometheus' text format
)

// Encryption is the state of encryption between this node and other nodes.
type Encryption struct {
	Mode identity.Encryption `json:"mode"`
	// Devices lists this node's devices: normally one, or two during key
	// rotation.
	Devices []WireGuardDevice `json:"devices"`
	// RotateEvery is the key rotation interval in seconds, or 0 if disabled. Next
	// is when the next rotation is due.
	RotateEvery int64     `json:"rotateEverySeconds"`
	Next        time.Time `json:"nextRotation,omitzero"`
	// Rotation is the rotation in progress, if any. Rotations counts those
	// completed since the agent started.
	Rotation  *Rotation `json:"rotation,omitempty"`
	Rotations uint64    `json:"rotations"`
	// Nodes lists all other nodes, sorted by name.
	Nodes []EncryptionNode `json:"nodes"`
	// Drops counts packets dropped because they could not be encrypted or arrived
	// unencrypted.
	Drops []BPFDrop `json:"drops"`
	// Repairs counts objects restored after external removal, by kind: device,
	// rule, route, peer or address.
	Repairs  map[string]uint64 `json:"repairs"`
	Problems []string          `json:"problems"`
}

// EncryptionSummary summarizes Encryption.
type EncryptionSummary struct {
	Mode identity.Encryption `json:"mode"`
	Kind string              `json:"kind,omitempty"` // kernel or userspace; empty without a device
	// Nodes counts the other nodes by tunnel mode.
	Nodes map[identity.TunnelMode]int `json:"nodes"`
	// Rotating is true while this node's key is being rotated.
	Rotating bool `json:"rotating,omitempty"`
}

// WireGuardDevice describes the device for one key.
type WireGuardDevice struct {
	Slot    uint8                 `json:"slot"`
	Name    string                `json:"name"`
	Kind    string                `json:"kind"` // kernel or userspace
	PID     int                   `json:"pid,omitempty"`
	Key     identity.WireGuardKey `json:"key"`
	Port    uint16                `json:"port"`
	Address string                `json:"address"` // tunnel endpoint address
	MTU     int                   `json:"mtu"`
	Made    time.Time             `json:"made,omitzero"` // key creation time
	// Preferred is true if other nodes should prefer this key.
	Preferred bool `json:"preferred"`
	// DroppedReceive and DroppedTransmit are packets that the device dropped.
	DroppedReceive  uint64 `json:"droppedReceive"`
	DroppedTransmit uint64 `json:"droppedTransmit"`
}

// EncryptionNode describes the tunnel to another node.
type EncryptionNode struct {
	Cluster string              `json:"cluster"`
	Node    string              `json:"node"`
	Mode    identity.TunnelMode `json:"mode"`
	Why     string              `json:"why,omitempty"` // why the tunnel is closed
	MTU     int                 `json:"mtu"`
	// The remaining fields apply in wireguard mode only. The slots identify the
	// local and remote keys in use.
	Slot   uint8 `json:"slot"`
	Remote uint8 `json:"remoteSlot"`
	// Session is true if a session is established and can carry packets.
	Session   bool      `json:"session"`
	Handshake time.Time `json:"lastHandshake,omitzero"`
	Endpoint  string    `json:"endpoint,omitempty"`
	// Received and Transmitted are byte counts, summed over all keys.
	Received    uint64 `json:"receivedBytes"`
	Transmitted uint64 `json:"transmittedBytes"`
	// Keepalive is the NAT keepalive interval in seconds, or 0 if disabled.
	Keepalive int       `json:"keepaliveSeconds"`
	Status    RowStatus `json:"status"`
}

// Rotation describes a rotation of this node's key.
type Rotation struct {
	// Step is "moving" while this node's traffic switches to the new key, and
	// "quieting" while other nodes' traffic does.
	Step  string    `json:"step"`
	Since time.Time `json:"since"`
	// Waiting lists the nodes that block the rotation, longest wait first.
	Waiting []RotationWait `json:"waiting"`
	// Store is true while waiting for the keys to be written to the local etcd.
	Store bool `json:"waitsForStore,omitempty"`
}

// RotationWait is a node that a key rotation is waiting for.
type RotationWait struct {
	Cluster string    `json:"cluster"`
	Node    string    `json:"node"`
	Why     string    `json:"why"`
	Since   time.Time `json:"since"`
}

// RotateResult describes a key rotation that has started.
type RotateResult struct {
	// Key is the new key.
	Key identity.WireGuardKey `json:"key"`
	// Joined is true if a rotation was already in progress, so no new one was
	// started.
	Joined bool `json:"joined"`
}

// Encryption returns the node's encryption state.
func (c *Client) Encryption(ctx context.Context) (*Encryption, error) {
	return get[*Encryption](ctx, c, PathEncryption)
}

// Metrics writes the node's metrics in Prometheus' text format to w.
func (c *Client) Metrics(ctx context.Context, w io.Writer) error {
	resp, err := c.open(ctx, http.MethodGet, PathMetrics, "", nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(w, resp.Body); err != nil {
		return fmt.Errorf("metrics of the agent at %s: %w", c.socket, err)
	}
	return nil
}

// Rotate starts rotating the node's key, or joins a rotation in progress.
// Rotation causes no packet loss.
func (c *Client) Rotate(ctx context.Context) (*RotateResult, error) {
	out := new(RotateResult)
	return out, c.do(ctx, http.MethodPost, PathRotate, "", nil, out)
}
