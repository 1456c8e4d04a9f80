package api

import (
	"encoding/json"
	"fmt"
)

// BigTCPMode selects when pods use BIG TCP. Empty means BigTCPOff.
type BigTCPMode string

const (
	BigTCPOff  BigTCPMode = "off"
	BigTCPAuto BigTCPMode = "auto" // only while no path gets slower
	BigTCPOn   BigTCPMode = "on"   // whenever the kernel supports it for pods
)

// Check rejects an unknown mode.
func (m BigTCPMode) Check() error {
	switch m {
	case "", BigTCPOff, BigTCPAuto, BigTCPOn:
		return nil
	}
	return fmt.Errorf("%q is not one of auto, on and off", string(m))
}

// UnmarshalJSON also accepts booleans, which YAML makes of on and off.
func (m *BigTCPMode) UnmarshalJSON(data []byte) error {
	switch string(data) {
	case "true":
		*m = BigTCPOn
	case "false":
		*m = BigTCPOff
	default:
		return json.Unmarshal(data, (*string)(m))
	}
	return nil
}

// BigTCP is a node's BIG TCP state.
type BigTCP struct {
	Mode    BigTCPMode `json:"mode"`
	Enabled bool       `json:"enabled"`
	// IPv4 and IPv6 are the families that use it.
	IPv4 bool `json:"ipv4,omitempty"`
	IPv6 bool `json:"ipv6,omitempty"`
	// MaxSize is the pods' GSO and GRO limit in bytes, if it is enabled.
	MaxSize int `json:"maxSize,omitempty"`
	// Reason explains why it is disabled or, in mode on, which paths are slower.
	Reason string `json:"reason,omitempty"`
}
