package objects

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/kinds"
	"causeway/internal/unknownfields"
	"causeway/internal/upgrade"
	"causeway/k8s/manifest"
	kubeobjects "causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// supported has the kinds that can be applied, by name.
var supported = func() map[string]kinds.Kind {
	byName := map[string]kinds.Kind{}
	for _, k := range kinds.For(kinds.File) {
		byName[k.Name] = k
	}
	return byName
}()

func idOf(o gateway.Object) routing.ID {
	return routing.ID{Kind: o.GetObjectKind().GroupVersionKind().Kind, Namespace: o.GetNamespace(), Name: o.GetName()}
}

func readFile(r *http.Request) ([]gateway.Object, error) {
	set, err := manifest.ParseRequest(r.Body, manifest.Options{Parts: manifest.Gateways, Namespace: r.URL.Query().Get("namespace")})
	if err != nil {
		return nil, api.Invalid("%w; nothing was changed", err)
	}
	return set.Gateway, nil
}

// parseName parses KIND/[NAMESPACE/]NAME, where the kind may be in any case.
func parseName(name, namespace string) (routing.ID, error) {
	parts := strings.Split(name, "/")
	if len(parts) == 2 {
		parts = slices.Insert(parts, 1, "")
	}
	for kind := range supported {
		if len(parts) == 3 && strings.EqualFold(kind, parts[0]) {
			return manifest.Qualify(routing.ID{Kind: kind, Namespace: parts[1], Name: parts[2]}, namespace)
		}
	}
	return routing.ID{}, fmt.Errorf("%.200q is not of the form KIND/[NAMESPACE/]NAME; the kinds are %s",
		name, strings.Join(manifest.KindsOf(manifest.Gateways), ", "))
}

// decode parses a stored object. It is lenient, so that agents of consecutive
// releases can share them, and its error never quotes a Secret.
func decode(id routing.ID, value []byte) (gateway.Object, error) {
	k, known := supported[id.Kind]
	if !known {
		return nil, errors.New("this agent does not know its kind: upgrade the agents")
	}
	o := kubeobjects.NewObject(k.APIVersion(), k.Name)
	var err error
	if k.Group == gatewayv1.GroupName { // An older or a newer agent may have stored it.
		value, err = unknownfields.Mark(upgrade.RouteSessions(value), reflect.TypeOf(o).Elem())
	}
	if err != nil || json.Unmarshal(value, o) != nil || idOf(o) != id {
		return nil, errors.New("the stored object is damaged: apply it again")
	}
	return o, nil
}
