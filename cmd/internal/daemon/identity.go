package daemon

import (
	"errors"
	"io/fs"

	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// daemonIdentity loads the certificate of a daemon from the files that its
// configuration names. role and name only appear in the hints of errors.
func daemonIdentity(role identity.Role, name string, files identity.Files) (*identity.Identity, error) {
	hint := "issue them with fermata certs issue --role " + string(role) + " --name " + name + ", or set plaintext: true on loopback"
	for _, f := range []struct{ key, path string }{{"certificate", files.Cert}, {"key", files.Key}, {"ca", files.CA}} {
		if f.path == "" {
			return nil, fault.WithHint(fault.New(fault.Invalid, "%s is not set; a daemon needs a certificate, its key and the authority's certificate (ca)", f.key), hint)
		}
	}
	id, err := identity.Load(files.Cert, files.Key, files.CA)
	var path *fs.PathError
	if errors.Is(err, fs.ErrNotExist) && errors.As(err, &path) {
		return nil, fault.WithHint(fault.New(fault.Denied, "certificate: %s does not exist", path.Path), hint)
	}
	return id, fault.Wrap(fault.Denied, err, "")
}
