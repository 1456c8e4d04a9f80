package objects

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/kvstore/standing"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// maxObject is the size limit of a stored object, in bytes.
const maxObject = 1 << 20

var errKubernetes = api.Conflict("this cluster's gateways are Kubernetes objects: use kubectl apply or kubectl delete")

// Handle registers the local API's routes that change objects. certificates lists those that
// the rows depend on.
func (o *Objects) Handle(mux *http.ServeMux, certificates func() ([]api.UsedCertificate, bool)) {
	post := func(r *http.Request) ([]api.GatewayObject, error) {
		objects, err := readFile(r)
		if err != nil {
			return nil, err
		}
		results, err := o.apply(r.Context(), objects, api.IsDryRun(r))
		if err != nil || api.IsDryRun(r) {
			return results, err
		}

		used, _ := certificates()
		warnOfCertificates(objects, used, results)
		return results, nil
	}

	for method, call := range map[string]func(*http.Request) ([]api.GatewayObject, error){
		http.MethodPost: post, http.MethodDelete: o.del,
	} {
		api.HandleChange(mux, method+" "+api.PathGatewayObjects, func(w http.ResponseWriter, r *http.Request) {
			if o.cfg.Kubernetes {
				api.Answer(w, nil, errKubernetes)
				return
			}
			results, err := call(r)
			api.Answer(w, results, err)
		})
	}
}

// read returns the newest objects, because the watch may lag.
func (o *Objects) read(ctx context.Context) (view, error) {
	c, err := o.stored.Read(ctx)
	if err == nil && o.stored.BothCopiesLost() {
		err = api.Conflict("%s; nothing was changed", o.copiesLostMessage())
	}
	return viewOf(c, standing.Current), err
}

func (o *Objects) apply(
	ctx context.Context, objects []gateway.Object, dryRun bool,
) (results []api.GatewayObject, err error) {
	before, err := o.read(ctx)
	if err != nil {
		return nil, err
	}

	stored := before.objects
	changes := map[string][]byte{}
	now := metav1.Now()
	for _, object := range objects {
		id := idOf(object)
		value, action, err := encode(object, stored[id], now)
		if err != nil {
			return nil, api.Invalid("%s %w; nothing was changed", id, err)
		}
		stored[id] = value

		// A new version of a secret would be newer than the same one in a backup.
		if key := keyOf("", id); action != "unchanged" || !isSecret(key, value) {
			changes[key] = value
		}
		results = append(results, api.GatewayObject{ObjectRef: api.ObjectRef(id), Action: action})
	}

	if err := o.checkEffective(before.lost, changes); err != nil {
		return nil, err
	}
	if dryRun {
		return results, nil
	}

	if err := o.stored.Change(ctx, changes); err != nil {
		return nil, fmt.Errorf("storing the objects: %w; some may be stored, so apply the file again", err)
	}
	o.awaitStatuses(ctx, stored, results)
	return results, nil
}

// encode returns the value to store in place of old, which may be nil. Like an
// API server, it keeps the creation time, which decides conflicts.
func encode(object gateway.Object, old []byte, now metav1.Time) (value []byte, action string, err error) {
	action = "created"
	if before, err := decode(idOf(object), old); err == nil {
		action, now = "configured", before.GetCreationTimestamp()
	}
	object.SetCreationTimestamp(now)
	if value, err = json.Marshal(object); err != nil {
		return nil, "", fmt.Errorf("cannot be encoded: %w", err)
	}
	if len(value) > maxObject {
		return nil, "", fmt.Errorf("has %d bytes, and the limit is %d", len(value), maxObject)
	}
	if bytes.Equal(value, old) {
		action = "unchanged"
	}
	return value, action, nil
}

// statusWait is how long an apply waits for the elected agent.
const statusWait = 3 * time.Second

// awaitStatuses fills in the problems of the stored objects.
func (o *Objects) awaitStatuses(ctx context.Context, stored map[routing.ID][]byte, results []api.GatewayObject) {
	ctx, cancel := context.WithTimeout(ctx, statusWait)
	defer cancel()
	waiting := map[string]*api.GatewayObject{}
	for i := range results {
		results[i].Problems = []string{notTranslated}
		waiting[keyOf(statusPrefix, routing.ID(results[i].ObjectRef))] = &results[i]
	}
	for batch := range o.cfg.Store.Watch(ctx, statusPrefix) {
		for _, e := range batch.Events {
			if result := waiting[e.Key]; result != nil {
				if problems, current := problemsIn(e.Value, stored[routing.ID(result.ObjectRef)]); current {
					result.Problems = problems
					delete(waiting, e.Key)
				}
			}
		}
		if len(waiting) == 0 {
			return
		}
	}
}

func (o *Objects) del(r *http.Request) (results []api.GatewayObject, err error) {
	ids, err := named(r)
	if err != nil {
		return nil, err
	}
	before, err := o.read(r.Context())
	if err != nil {
		return nil, err
	}

	deleted := map[string][]byte{}
	for _, id := range ids {
		result := api.GatewayObject{ObjectRef: api.ObjectRef(id), Action: "deleted"}
		switch {
		case before.objects[id] != nil || slices.Contains(before.lost, id):
			deleted[keyOf("", id)] = nil
		case api.IsDryRun(r):
			result.Action = api.NotFound
		default:
			return nil, api.Missing("%s does not exist; nothing was deleted", id)
		}
		results = append(results, result)
	}

	if err := o.checkEffective(before.lost, deleted); err != nil {
		return nil, err
	}
	if api.IsDryRun(r) {
		return results, nil
	}
	return results, o.stored.Change(r.Context(), deleted)
}

// named returns the objects that a request names, by a parameter or in a file.
func named(r *http.Request) (ids []routing.ID, err error) {
	if query := r.URL.Query(); query.Has("name") {
		id, err := parseName(query.Get("name"), query.Get("namespace"))
		if err != nil {
			return nil, api.Invalid("%w", err)
		}
		return []routing.ID{id}, nil
	}
	objects, err := readFile(r)
	for _, object := range objects {
		ids = append(ids, idOf(object))
	}
	return ids, err
}
