package identity

import "time"

// AuthorityNotAfter returns when the certificate of the authority that has signed this identity expires.
func (i *Identity) AuthorityNotAfter() time.Time { return i.current().ca.NotAfter }
