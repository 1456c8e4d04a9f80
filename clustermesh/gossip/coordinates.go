package gossip

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/coordinate"

	"causeway/identity"
)

// coordinates maintains this node's Vivaldi network coordinate, which estimates
// the RTT to nodes that it does not probe. Members exchange coordinates in their
// probe responses.
type coordinates struct {
	client *coordinate.Client
	// ack is the encoded coordinate. It is read with memberlist's locks held.
	ack atomic.Pointer[[]byte]
}

func newCoordinates() (*coordinates, error) {
	client, err := coordinate.NewClient(coordinate.DefaultConfig())
	if err != nil {
		return nil, err
	}
	c := &coordinates{client: client}
	c.updateAck()
	return c, nil
}

// observe adjusts the coordinate to a probe response. It ignores a payload that
// is not a coordinate.
func (c *coordinates) observe(node identity.NodeName, payload []byte, rtt time.Duration) error {
	var other coordinateWire
	if len(payload) == 0 || decode(payload, &other) != nil {
		return nil
	}
	if _, err := c.client.Update(node.String(), other.coordinate(), max(rtt, time.Microsecond)); err != nil {
		return err
	}
	c.updateAck()
	return nil
}

// own returns this node's coordinate.
func (c *coordinates) own() *coordinateWire {
	own := c.client.GetCoordinate()
	return &coordinateWire{Vec: own.Vec, Error: own.Error, Adjustment: own.Adjustment, Height: own.Height}
}

func (c *coordinates) updateAck() {
	b := encode(c.own())
	c.ack.Store(&b)
}

// ackPayload returns the payload of this node's probe responses.
func (c *coordinates) ackPayload() []byte { return *c.ack.Load() }

func (c *coordinateWire) coordinate() *coordinate.Coordinate {
	return &coordinate.Coordinate{Vec: c.Vec, Error: c.Error, Adjustment: c.Adjustment, Height: c.Height}
}
