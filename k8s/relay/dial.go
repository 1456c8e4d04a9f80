package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/time/rate"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
)

// acceptTimeout is how long an agent may take to accept, including the time
// spent waiting for a dead agent's turn.
const acceptTimeout = 15 * time.Second

// cleanupTimeout bounds the deletion of a connection's object.
const cleanupTimeout = 5 * time.Second

// Dial connects to the local API of a node's agent, or of any agent if node is
// empty. Close ends the connection; ctx only bounds the dial.
//
// The connection has a method PollDelay() time.Duration. A client that polls
// should wait that long between rounds, to limit writes to the cluster's etcd.
func Dial(ctx context.Context, cfg *rest.Config, kind Kind, node string) (net.Conn, error) {
	client, err := clientOf(cfg)
	if err != nil {
		return nil, err
	}
	keys, err := newKeys(true)
	if err != nil {
		return nil, err
	}
	own := half{Node: node, Key: keys.public[:]}
	object, err := create(ctx, client, kind, own)
	if apierrors.IsNotFound(err) {
		return nil, fmt.Errorf("the cluster lacks the CRD %s.%s from a later Causeway release: "+
			"run clustermesh upgrade or helm upgrade: %w",
			kind, Group, err)
	} else if err != nil {
		return nil, err
	}
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	cost := budget{rate.NewLimiter(pollRate, queryBurst)}
	e := &end{
		keys: keys, ownHalf: own, maxPart: newBudget(kind).maxPart(),
		put: func(ctx context.Context, h half, keepData bool) error {
			return client.Patch(types.MergePatchType).Resource(string(kind)).Name(object.Name).
				Body(object.patch("spec", h, keepData)).Do(ctx).Error()
		},
	}
	if object.inSlot() {
		e.maxPart = slotPartSize
	}
	e.peerHalf, e.deleted = followPeer(running, client, kind, object, cost, func(o *session) half { return o.Status })
	cleanUp := func() {
		cancel()
		if !object.inSlot() {
			remove(ctx, client, kind, object, nil)
		} else if !e.ownHalf.Ended {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
			defer cancel()
			_ = e.put(ctx, half{Ended: true}, true) // On failure the agent times out.
		}
	}
	taken, err := e.awaitAccept(ctx, kind, node)
	if err == nil {
		err = keys.deriveShared(taken.Key)
	}
	if err != nil {
		cleanUp()
		return nil, err
	}
	near, far := net.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cleanUp()
		_ = e.relay(running, far)
	}()
	return &connection{near, done, cost}, nil
}

// connection's Close waits for the object's cleanup. Otherwise an exiting
// process would leave that to the agents.
type connection struct {
	net.Conn
	done <-chan struct{}
	cost budget
}

// PollDelay returns the time until the average write rate is down to pollRate.
func (c *connection) PollDelay() time.Duration { return c.cost.until(c.cost.bucket.Burst()) }

func (c *connection) Close() error {
	err := c.Conn.Close()
	select {
	case <-c.done:
	case <-time.After(cleanupTimeout):
	}
	return err
}

// awaitAccept waits for an agent to accept the connection.
func (e *end) awaitAccept(ctx context.Context, kind Kind, node string) (half, error) {
	timeout := time.After(acceptTimeout)
	for {
		select {
		case <-ctx.Done():
			return half{}, ctx.Err()
		case <-timeout:
			if kind == ControllerCommands {
				return half{}, fmt.Errorf("no controller responded within %s: "+
					"check that it is ready with kubectl get pods -A -l app.kubernetes.io/name=causeway",
					acceptTimeout)
			}
			reason := "no agent responded"
			if node != "" {
				reason = fmt.Sprintf("node %q has no agent, or it did not respond", node)
			}
			return half{}, fmt.Errorf("%s within %s: "+
				"check that the agents are ready with kubectl get pods -A -l app.kubernetes.io/name=causeway",
				reason, acceptTimeout)
		case <-e.deleted:
			return half{}, errors.New("the connection's object was deleted")
		case h := <-e.peerHalf:
			if h.Key != nil {
				return h, nil
			}
		}
	}
}
