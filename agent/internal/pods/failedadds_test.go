package pods

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"causeway/identity"
)

func TestRepeatedlyFailedAddsAreProblems(t *testing.T) {
	adds := new(failedAdds)
	now := time.Now()
	failure := errors.New("no mirror pod")
	fail := func(pods int, uid string) {
		for i := range pods {
			adds.record(identity.Endpoint{Name: fmt.Sprint(i), UID: uid}, failure, now)
		}
	}
	want := func(what string, problems int) {
		t.Helper()
		if got := adds.problems(now); len(got) != problems {
			t.Errorf("%s: %q", what, got)
		}
	}

	fail(2, "a")
	now = now.Add(addTimeout)
	want("without a retry", 0)
	fail(2, "a")
	want("after retries", 2)

	adds.record(identity.Endpoint{Name: "1", UID: "a"}, nil, now)
	want("after a success", 1)
	fail(1, "b")
	want("for a new pod with that name", 0)

	fail(2*maxFailedAdds, "b")
	now = now.Add(addTimeout)
	fail(2*maxFailedAdds, "b")
	want("for many pods", maxReportedAdds+1)
	if len(adds.byID) != maxFailedAdds {
		t.Errorf("it tracks %d pods", len(adds.byID))
	}

	now = now.Add(addMemory + time.Second)
	want("after the retries have ended", 0)
}
