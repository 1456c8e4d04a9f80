package egress

import (
	"errors"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/tunnel/transit"
)

func TestHolderLearnsOfAMissingOffer(t *testing.T) {
	for sent, want := range map[error]bool{
		toStatus(noOfferError("north declines")):                true,
		toStatus(errors.New("the hub relays too many streams")): false,
		// An agent of 0.6.0 sends this.
		status.Error(codes.Aborted, "cluster north accepts no new cluster through the hub east"): true,
	} {
		got := fromStatus(sent)
		if errors.Is(got, transit.ErrNoOffer) != want || got.Error() != status.Convert(sent).Message() {
			t.Errorf("%v arrives as %#v", sent, got)
		}
	}
}
