package coordinator

// Validate reports every problem of the settings at once.
func (e *Etcd) Validate() error { return e.validate() }
