package naming

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Keys of the labels of all objects.
const (
	LabelName      = "app.kubernetes.io/name"
	LabelComponent = "app.kubernetes.io/component"
	LabelPartOf    = "app.kubernetes.io/part-of"
)

// Values of LabelComponent.
const (
	AgentComponent      = "agent"
	StoreComponent      = "store"
	ControllerComponent = "controller"
	SetupComponent      = "setup"
	UndoComponent       = "undo"
)

// Labels returns those of Causeway's objects. component may be empty.
func Labels(component string) map[string]string {
	l := map[string]string{LabelName: "causeway", LabelPartOf: "causeway"}
	if component != "" {
		l[LabelComponent] = component
	}
	return l
}

// Selector finds the pods of a component.
func Selector(component string) map[string]string {
	return map[string]string{LabelName: "causeway", LabelComponent: component}
}

// ObjectMeta returns the metadata of one of Causeway's objects. component may be empty.
func ObjectMeta(namespace, name, component string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Name: name, Namespace: namespace, Labels: Labels(component)}
}

// LabelManagedBy names the tool that owns an object, such as Helm.
const LabelManagedBy = "app.kubernetes.io/managed-by"

// SelectorText is [Selector] for a list request.
func SelectorText(component string) string {
	return metav1.FormatLabelSelector(&metav1.LabelSelector{MatchLabels: Selector(component)})
}
