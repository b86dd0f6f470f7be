package config

import (
	"reflect"
	"strings"
)

// Each setting has the tag scope, with one of these values.
const (
	scopeSite    = "site"    // a value that suits one machine is likely to suit the others
	scopeMachine = "machine" // the value describes one machine, and is wrong on another
)

// PerMachine returns the keys of the settings that must not be copied to another machine. Dots join nested keys.
func PerMachine[T Agent | Coordinator]() (keys []string) {
	for _, s := range keysOf(reflect.TypeFor[T](), "") {
		if s.scope == scopeMachine {
			keys = append(keys, s.name)
		}
	}
	return keys
}

// key describes a setting that has no others below it.
type key struct {
	name, scope string
	element     reflect.Type // of its value, or of the items of its list
}

func keysOf(settings reflect.Type, prefix string) (keys []key) {
	for f := range settings.Fields() {
		name, option, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		element := f.Type
		if element.Kind() == reflect.Slice || element.Kind() == reflect.Pointer {
			element = element.Elem()
		}
		switch {
		case option == "inline":
			keys = append(keys, keysOf(element, prefix)...)
		case element.Kind() == reflect.Struct:
			keys = append(keys, keysOf(element, prefix+name+".")...)
		default:
			keys = append(keys, key{prefix + name, f.Tag.Get("scope"), element})
		}
	}
	return keys
}
