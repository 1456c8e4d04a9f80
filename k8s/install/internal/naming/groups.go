package naming

const (
	// AdmissionAPI is the API version of admission policies and webhooks.
	AdmissionAPI = "admissionregistration.k8s.io/v1"
	// AdmissionSince is the first Kubernetes with ValidatingAdmissionPolicy v1.
	AdmissionSince = "1.30.0"
)

// GatewayGroup is the API group of Gateway API.
const GatewayGroup = "gateway.networking.k8s.io"
