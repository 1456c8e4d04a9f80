package controller

import (
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"causeway/k8s/objects"
	"causeway/lb/routing"
)

const kindNamespace = "Namespace"

// exportDelay lets a chart create its own ServiceExport, which Helm does after the
// Service. Helm fails if one exists already.
const exportDelay = 3 * time.Second

// exportedServices is the task that keeps a ServiceExport for each Service that its
// Namespace's annotation selects.
type exportedServices struct {
	// own is Causeway's namespace.
	own string
	get func(routing.ID) objects.Object
	// wakeAfter requests an update.
	wakeAfter func(time.Duration)

	// names has the names of each namespace's Services and ServiceExports.
	names map[string]map[string]bool
	// due has the exports that wait for exportDelay, and the zero time for those whose
	// creation has been requested.
	due map[routing.ID]time.Time
	// invalid has the problem of each Namespace whose annotation does not parse.
	invalid map[routing.ID]string
}

func newExportedServices(own string, get func(routing.ID) objects.Object, wake func()) *exportedServices {
	timer := time.AfterFunc(exportDelay, wake)
	timer.Stop()

	return &exportedServices{
		own: own, get: get, wakeAfter: func(d time.Duration) { timer.Reset(d) },
		names: map[string]map[string]bool{}, due: map[routing.ID]time.Time{}, invalid: map[routing.ID]string{},
	}
}

func (e *exportedServices) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	create, remove := e.derive(changed, time.Now())

	return nil, func(w *objects.Writer) {
		for _, service := range create {
			w.CreateExport(service)
		}
		for _, id := range remove {
			w.DeleteExport(id)
		}
		for id := range changed {
			e.warnAbout(w, id)
		}
	}
}

// warn repeats the Events of invalid annotations.
func (e *exportedServices) warn(w *objects.Writer) {
	for id := range e.invalid {
		e.warnAbout(w, id)
	}
}

func (e *exportedServices) warnAbout(w *objects.Writer, id routing.ID) {
	if e.invalid[id] == "" {
		return
	}
	if namespace := e.get(id); namespace != nil {
		w.Warn(namespace, "InvalidExportSelector", e.invalid[id])
	}
}

// derive returns the Services that need an export, and the exports to delete.
func (e *exportedServices) derive(
	changed map[routing.ID]objects.Object, now time.Time,
) (create []*corev1.Service, remove []routing.ID) {
	for id := range e.affectedBy(changed) {
		service, selected, valid := e.selection(id)
		export := e.get(id)
		_, pending := e.due[id]
		if service == nil && export == nil {
			e.forget(id)
		}

		switch {
		case selected && export == nil:
			if e.due[id].IsZero() {
				e.due[id] = now.Add(exportDelay)
			}
		case selected || (!valid && export != nil):
			delete(e.due, id)
		case pending || (export != nil && export.GetLabels()[objects.LabelExportedBy] != ""):
			delete(e.due, id)
			remove = append(remove, id)
		}
	}

	var next time.Duration
	for id, at := range e.due {
		switch left := at.Sub(now); {
		case at.IsZero():
		case left <= 0:
			e.due[id] = time.Time{}
			if service, selected, _ := e.selection(id); selected {
				create = append(create, service)
			}
		case next == 0 || left < next:
			next = left
		}
	}
	if next > 0 {
		e.wakeAfter(next)
	}

	return create, remove
}

// affectedBy returns the IDs of the exports that some changes may concern.
func (e *exportedServices) affectedBy(changed map[routing.ID]objects.Object) map[routing.ID]bool {
	affected := map[routing.ID]bool{}
	add := func(namespace, name string) {
		affected[routing.ID{Kind: objects.KindServiceExport, Namespace: namespace, Name: name}] = true
	}

	for id, o := range changed {
		switch id.Kind {
		case routing.KindService, objects.KindServiceExport:
			if e.names[id.Namespace] == nil {
				e.names[id.Namespace] = map[string]bool{}
			}
			e.names[id.Namespace][id.Name] = true
			add(id.Namespace, id.Name)

		case kindNamespace:
			delete(e.invalid, id)
			if _, err := exportSelector(o); err != nil {
				e.invalid[id] = fmt.Sprintf("No ServiceExport is added or removed, because %s is invalid: %v. "+
					"Write * or a label selector, or remove the annotation", objects.AnnotationExportServices, err)
			}
			for name := range e.names[id.Name] {
				add(id.Name, name)
			}
		}
	}

	return affected
}

func (e *exportedServices) forget(id routing.ID) {
	delete(e.names[id.Namespace], id.Name)
	if len(e.names[id.Namespace]) == 0 {
		delete(e.names, id.Namespace)
	}
}

// selection returns an export's Service, which may be nil, and whether it is to be
// exported. If valid is false, the annotation does not say.
func (e *exportedServices) selection(export routing.ID) (service *corev1.Service, selected, valid bool) {
	service, _ = e.get(routing.ID{Kind: routing.KindService, Namespace: export.Namespace, Name: export.Name}).(*corev1.Service)
	if service == nil || !e.exportable(service) {
		return service, false, true
	}

	selector, err := exportSelector(e.get(routing.ID{Kind: kindNamespace, Name: export.Namespace}))
	if err != nil {
		return service, false, false
	}

	return service, selector.Matches(labels.Set(service.Labels)), true
}

func (e *exportedServices) exportable(s *corev1.Service) bool {
	derived := objects.IsDerived(s) // Exporting those would never end.
	apiServer := s.Namespace == metav1.NamespaceDefault && s.Name == "kubernetes"
	ours := generated(s) || (s.Namespace == e.own && strings.HasPrefix(s.Name, "causeway"))

	return !derived && !apiServer && !ours && s.Spec.Type != corev1.ServiceTypeExternalName
}

// exportSelector parses the annotation of a Namespace, which may be nil.
func exportSelector(namespace objects.Object) (labels.Selector, error) {
	if namespace == nil {
		return labels.Nothing(), nil
	}

	text, annotated := namespace.GetAnnotations()[objects.AnnotationExportServices]
	text = strings.TrimSpace(text)
	switch {
	case !annotated:
		return labels.Nothing(), nil
	case text == "*":
		return labels.Everything(), nil
	case text == "", strings.EqualFold(text, "true"), strings.EqualFold(text, "false"):
		// As selectors, they would mean everything, and a label named "true".
		return nil, fmt.Errorf("%q is ambiguous", text)
	default:
		return labels.Parse(text)
	}
}
