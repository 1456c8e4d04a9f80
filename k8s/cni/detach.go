package cni

import (
	"context"
	"errors"

	"github.com/containernetworking/cni/pkg/types"

	"causeway/observe/api"
)

// del handles DEL. It succeeds if the pod is already gone.
//
// A node must be able to delete pods without an agent, or a full node could
// never make room for one. The plugin then removes the interface itself. That
// suffices, because a starting agent discards endpoints whose links are gone.
func (p *Plugin) del(ctx context.Context, c *call) error {
	// If the agent discovered the pod already running, it has no sandbox ID, so
	// match by UID.
	pod, err := podOf(c.Args)
	if err != nil {
		pod = nil // CNI_ARGS is optional for DEL
	}
	ours := func(ep api.Endpoint) bool {
		return attachmentOf(ep) == c.attachment() || (pod != nil && ep.Found() && ep.UID == string(pod.K8S_POD_UID))
	}
	err = removeEndpoints(ctx, c, ours)
	if c.conf.Chained && isUnattached(err) {
		return nil // An agent that has not started has no pods yet.
	}
	if !errors.Is(err, api.ErrNoAgent) {
		return err
	}
	if c.Netns != "" && !c.conf.Chained { // in chained mode, the primary plugin removes it
		if err := p.Remove(c.Netns, c.IfName); err != nil {
			return types.NewError(types.ErrTryAgainLater,
				"the agent is not running, and removing the pod's interface without it failed: "+err.Error(), "")
		}
	}
	// An agent that started in the meantime may have seen the link. A later one
	// cannot, because agents open their socket before they list links.
	err = removeEndpoints(ctx, c, ours)
	if errors.Is(err, api.ErrNoAgent) {
		c.log.Info("the agent is not running; removed the pod's interface, and the agent will clean up when it starts",
			"netns", c.Netns)
		return nil
	}
	return err
}

// gc handles GC. It disconnects the pods whose sandboxes the runtime no longer has.
func (p *Plugin) gc(ctx context.Context, c *call) error {
	valid := map[types.GCAttachment]bool{}
	for _, a := range c.conf.ValidAttachments {
		valid[a] = true
	}
	return c.unlessSkipped(removeEndpoints(ctx, c, func(ep api.Endpoint) bool {
		// The list covers one network. Pods record none, because their node has only one.
		inNetwork := ep.Network == c.conf.Name || (ep.Network == "" && c.conf.Namespace == "")
		return inNetwork && !ep.Found() && !valid[attachmentOf(ep)]
	}))
}

// removeEndpoints asks the agent to delete the runtime-created endpoints that
// match gone.
func removeEndpoints(ctx context.Context, c *call, gone func(api.Endpoint) bool) error {
	endpoints, err := c.client.Endpoints(ctx)
	if err != nil {
		return err
	}
	var failed error
	for _, ep := range endpoints {
		if ep.Sandbox == "" || !gone(ep) {
			continue
		}
		c.log.Info("disconnected pod", "pod", ep.ID(), "sandbox", ep.Sandbox)
		failed = errors.Join(failed, c.client.DeleteSandbox(ctx, ep.Namespace, ep.Name, ep.Sandbox))
	}
	return failed
}
