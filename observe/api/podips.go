package api

import (
	"context"
	"net/netip"

	"causeway/identity"
)

// PathPodIPs follows PathPeers and a peer's name. POST takes a PodIPsRequest.
const PathPodIPs = "/pod-ips"

// PodIPsRequest has the arguments of clustermesh peers set-pod-ips.
type PodIPsRequest struct {
	Mode   string `json:"mode"` // real or alias
	Finish bool   `json:"finish,omitempty"`
	Force  bool   `json:"force,omitempty"`
	DryRun bool   `json:"dryRun,omitempty"`
}

// PodIPs describes the addresses at which Cluster reaches a peer's pods.
type PodIPs struct {
	Cluster string `json:"cluster"`
	// Real and Aliases are the preferred addresses. Former are those that still work.
	Real     []netip.Prefix   `json:"real,omitempty"`
	Aliases  identity.Aliases `json:"aliases,omitempty"`
	Former   []netip.Prefix   `json:"former,omitempty"`
	Warnings []string         `json:"warnings,omitempty"`
}

// SetPodIPs switches a peer's pods between their real IPs and aliases.
func (c *Client) SetPodIPs(ctx context.Context, peer string, req PodIPsRequest) (now PodIPs, err error) {
	err = c.postSlow(ctx, namedPath(PathPeers, peer)+PathPodIPs, req, &now)
	return now, err
}
