package injector

// diskKinds are the kinds of faults that need the guest's disks.
var diskKinds = map[string]guestKind{}
