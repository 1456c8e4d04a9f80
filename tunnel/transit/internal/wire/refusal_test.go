package wire

import (
	"errors"
	"net"
	"testing"
)

func TestMissingOfferIsRecognized(t *testing.T) {
	for name, c := range map[string]struct {
		response Response
		want     bool
	}{
		"reworded":      {Response{Error: "north declines", NoOffer: true}, true},
		"through 0.6.0": {Response{Error: "cluster north accepts no new cluster through the hub east"}, true},
		"another error": {Response{Error: "the hub east relays too many streams to north"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			client, server := net.Pipe()
			defer server.Close()
			go func() {
				_ = ReadMessage(server, new(Request))
				_ = WriteMessage(server, c.response)
			}()

			_, err := Ask(t.Context(), client, Request{Purpose: ForStream})
			if err == nil || err.Error() != c.response.Error || errors.Is(err, ErrNoOffer) != c.want {
				t.Errorf("got %v, which is ErrNoOffer: %t", err, errors.Is(err, ErrNoOffer))
			}
		})
	}
}
