package pods

import (
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
)

const (
	// addTimeout is how long a pod's ADDs may fail before that is a problem. It exceeds
	// the CNI plugin's own retries.
	addTimeout = time.Minute
	// addMemory is how long a failure counts. It exceeds the kubelet's retry interval,
	// so a pod without a later attempt is gone.
	addMemory = 2 * time.Minute
	// maxFailedAdds limits the pods that are tracked, and maxReportedAdds those that are named.
	maxFailedAdds, maxReportedAdds = 256, 5
)

// failedAdds tracks the Kubernetes pods whose CNI ADD keeps failing. The zero value is ready.
type failedAdds struct {
	mu   sync.Mutex
	byID map[string]failedAdd
}

type failedAdd struct {
	uid         string
	first, last time.Time
	err         error
}

// record notes the result of an ADD. A DEL says nothing, since one follows each failure.
func (f *failedAdds) record(ep identity.Endpoint, err error, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil || api.StatusOf(err) == http.StatusFailedDependency { // The latter starts unattached.
		delete(f.byID, ep.ID())
		return
	}

	f.expire(now)
	failure, known := f.byID[ep.ID()]
	if !known && len(f.byID) >= maxFailedAdds {
		return
	}
	if !known || failure.uid != ep.UID {
		failure = failedAdd{uid: ep.UID, first: now}
	}

	failure.last = now
	failure.err = err
	if f.byID == nil {
		f.byID = map[string]failedAdd{}
	}
	f.byID[ep.ID()] = failure
}

// expire forgets the pods that are no longer retried. The caller must hold mu.
func (f *failedAdds) expire(now time.Time) {
	maps.DeleteFunc(f.byID, func(_ string, failure failedAdd) bool { return now.Sub(failure.last) > addMemory })
}

func (f *failedAdds) problems(now time.Time) (problems problem.List) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expire(now)

	for _, id := range slices.Sorted(maps.Keys(f.byID)) {
		if failure := f.byID[id]; failure.last.Sub(failure.first) >= addTimeout {
			problems = append(problems, problem.New(problem.PodNetwork,
				"pod %s cannot start, because its CNI ADD keeps failing: %v", id, failure.err).
				About(problem.Pod, id).
				Began(failure.first))
		}
	}

	if more := len(problems) - maxReportedAdds; more > 0 {
		problems = append(problems[:maxReportedAdds], problem.New(problem.PodNetwork,
			"the CNI ADD of %d more pods keeps failing", more))
	}
	return problems
}
