package sections

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/observe/api"
)

// watchBatchInterval is the minimum interval between updates of a watched list.
const watchBatchInterval = 100 * time.Millisecond

// A Listing returns the current state and channels that are closed when it may
// have changed. Without channels, the state is polled every second.
type Listing[T any] func() (T, []<-chan struct{}, error)

// List serves a listing: once, or with ?watch=true again whenever it changes.
func List[T any](mux *http.ServeMux, path string, source Listing[T]) {
	mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) { Serve(w, r, source) })
}

// ListCluster is List for what a poll of all nodes returns. A watch repeats the poll.
func ListCluster[T any](mux *http.ServeMux, path string, poll func(*http.Request) (T, error)) {
	mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
		Serve(w, r, func() (T, []<-chan struct{}, error) {
			state, err := poll(r)
			return state, nil, err
		})
	})
}

// Serve is the handler of List, for a listing that depends on the request.
func Serve[T any](w http.ResponseWriter, r *http.Request, source Listing[T]) {
	if r.URL.Query().Get("watch") == "true" {
		stream(w, r, source)
		return
	}
	state, _, err := source()
	api.Answer(w, state, err)
}

func stream[T any](w http.ResponseWriter, r *http.Request, source Listing[T]) {
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	// A client that has stopped reading must not delay shutdown.
	defer context.AfterFunc(r.Context(), func() { _ = out.SetWriteDeadline(time.Now()) })()
	var last []byte
	for {
		state, changed, err := source()
		if err != nil {
			return
		}
		data, err := json.Marshal(state)
		if err != nil {
			return
		}
		if string(data) != string(last) {
			last = data
			if _, err := w.Write(append(data, '\n')); err != nil || out.Flush() != nil {
				return
			}
		}
		if !waitChange(r.Context(), changed) {
			return
		}
	}
}

// waitChange returns true when something may have changed, and false when ctx
// is done.
func waitChange(ctx context.Context, changed []<-chan struct{}) bool {
	longest := time.Second
	if len(changed) > 0 {
		longest = time.Minute
	}
	ctx, cancel := context.WithTimeoutCause(ctx, longest, errPollTimeout)
	defer cancel()
	set := statedb.NewWatchSet()
	set.Add(changed...)
	// Wait coalesces changes for watchBatchInterval, so that a burst is sent once.
	_, _ = set.Wait(ctx, watchBatchInterval)
	return ctx.Err() == nil || errors.Is(context.Cause(ctx), errPollTimeout)
}

var errPollTimeout = errors.New("time to look again")

// RowStatus converts the status of a table's row to its form in a listing.
func RowStatus(s table.Status) api.RowStatus {
	return api.RowStatus{Kind: string(s.Kind), Error: s.Error, At: s.At}
}
