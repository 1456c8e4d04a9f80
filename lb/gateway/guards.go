package gateway

import (
	"causeway/internal/validate"
	"causeway/lb"
	"causeway/lb/routing"
)

// guardedServices has the Services and ServiceImports that an access control names,
// whether or not they exist.
var guardedServices = newTopic[struct{}]("guarded Services")

func (r *run) guard(id routing.ID) { guardedServices.publish(r, id, "", struct{}{}) }

// publishGuard publishes the row that keeps new ports closed; see [routing.Guard].
func publishGuard(r *run, id routing.ID) {
	name := lb.Name{Namespace: id.Namespace, Name: id.Name}
	if validate.Name("namespace", id.Namespace) != nil || validate.Name("name", id.Name) != nil {
		return // No such Service can exist.
	}
	row := &routing.Route{ID: id}
	row.ID.Name += "/*"
	add := func(kind string, service lb.Name) {
		guard := routing.Guard{Service: service}
		s, _ := r.refs().service(routing.ID{Kind: kind, Namespace: id.Namespace, Name: id.Name})
		for _, port := range s.ports {
			guard.Ports = append(guard.Ports, port.ref.Port)
		}
		row.Guards = append(row.Guards, guard)
	}
	if id.Kind == routing.KindService {
		add(routing.KindService, name)
	}
	add(kindServiceImport, lb.DerivedName(name))
	_ = r.row(routing.Change{Route: row}) // It is smaller than the objects.
}
