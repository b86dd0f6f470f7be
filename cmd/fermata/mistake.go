package main

import (
	"strings"

	"fermata/cmd/internal/app"
)

// mistake is an error of cobra in the user's terms. Cobra has no types for these errors, so only their text tells them
// apart.
type mistake struct{ error }

func (m mistake) Error() string {
	said := m.error.Error()
	switch {
	case strings.HasPrefix(said, "at least one of the flags in the group ["):
		return "give at least one of the flags " + lastFlags(said)
	case strings.HasPrefix(said, "if any flags in the group [") && strings.HasSuffix(said, "] were all set"):
		return "give only one of the flags " + lastFlags(said)
	}
	return strings.TrimPrefix(said, app.Name+" ") // app.Main puts the name there anyway
}

func (m mistake) Unwrap() error { return m.error }

// lastFlags returns the names between the last brackets as a user types them.
func lastFlags(said string) string {
	names, _, _ := strings.Cut(said[strings.LastIndex(said, "[")+1:], "]")
	return "--" + strings.ReplaceAll(names, " ", ", --")
}
