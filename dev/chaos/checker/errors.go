package checker

// checkErrors finds calls that blamed a healthy Redis. That is true only of a call
// whose time was too short for any reply.
func checkErrors(h *History) []Violation {
	f := &Findings{Checker: "errors"}
	enough := maxHandOff + h.roundTrips(setupTrips)
	for _, o := range h.Ops {
		hurried := o.Patience > 0 && o.Patience < enough
		if o.Unavailable && !hurried && h.healthyBetween(o.Called, o.Refused) {
			f.Add(o.Key, "%s (%s) returned ErrUnavailable after %v without a fault",
				o, o.Kind, o.Refused.Since(o.Called))
		}
	}
	return f.Violations
}
