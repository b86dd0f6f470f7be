package config

import (
	"reflect"
	"regexp"
	"testing"
)

func allKeys() []key {
	return append(keysOf(reflect.TypeFor[Agent](), "agent."), keysOf(reflect.TypeFor[Coordinator](), "coordinator.")...)
}

func TestSettings_EachHasAScope(t *testing.T) {
	for _, k := range allKeys() {
		if k.scope != scopeSite && k.scope != scopeMachine {
			t.Errorf("%s has the scope %q\n\twhy: init bundle must know whether to copy it to other machines"+
				"\n\tinstead: give its field the tag scope:%q or scope:%q", k.name, k.scope, scopeSite, scopeMachine)
		}
	}
}

func TestSettings_PathsHaveTheirType(t *testing.T) {
	likePath := regexp.MustCompile(`[._](dir|file|paths?|certificate|key|ca)$`)
	for _, k := range allKeys() {
		if likePath.MatchString(k.name) && k.element != reflect.TypeFor[Path]() {
			t.Errorf("%s has the type %s\n\twhy: it would take ~ and $VAR literally\n\tinstead: use Path",
				k.name, k.element)
		}
	}
}
