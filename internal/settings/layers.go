package settings

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings/compat"
)

const envPrefix = "DURAMEN_"

// EnvName returns the environment variable that sets a flag. For example, log.level becomes
// DURAMEN_LOG_LEVEL.
func EnvName(flagName string) string {
	return envPrefix + strings.ToUpper(strings.NewReplacer(".", "_", "-", "_").Replace(flagName))
}

// ConfigFileFlag is the flag that names the configuration file.
const ConfigFileFlag = "config.file"

// Layers applies a configuration file, the environment and a command line to a set of flags. A layer
// that is applied later overrides the earlier ones.
type Layers struct {
	// Settings has one flag for each setting.
	Settings *flag.FlagSet
	// Commands has the flags that exist only on the command line, such as -version.
	Commands *flag.FlagSet
	// Removed maps the flag name of a former setting to advice for its users. Using the setting is an error.
	Removed map[string]string
	// Variables expands the configuration file.
	Variables Variables
}

// ApplyFile reads the named YAML configuration file and applies its values to the settings. It does
// nothing if name is empty.
func (l *Layers) ApplyFile(name string) error {
	if name == "" {
		return nil
	}
	data, err := os.ReadFile(name)
	if err != nil {
		return fmt.Errorf("config.file: %w", err)
	}
	if err := l.applyYAML(data); err != nil {
		return fmt.Errorf("config.file %s: %w", name, err)
	}
	return nil
}

func (l *Layers) applyYAML(data []byte) error {
	root, err := Parse(data)
	if err != nil {
		return err
	}
	if err := cmp.Or(l.Variables.Expand(root), l.findRemoved(root, "")); err != nil {
		return err
	}
	err = CheckAmbiguousLimits(l.Settings, Lookup(root, "limits"), "limits")
	return errors.Join(err, Apply(l.Settings, "", root, ""))
}

// serviceLink matches the variables that Kubernetes injects into pods for a Service named duramen
// or duramen-*. They are not settings.
var serviceLink = regexp.MustCompile(`^DURAMEN_(.+_)?(SERVICE_(HOST|PORT)|PORT)(_.+)?$`)

// ApplyEnvironment applies the DURAMEN_ variables of environ, which has the format of os.Environ. It
// ignores empty variables and rejects unknown ones.
func (l *Layers) ApplyEnvironment(environ []string) error {
	l.nextLayer()
	known := map[string]string{EnvName(ConfigFileFlag): ConfigFileFlag, EnvName(ExpandEnvFlag): ExpandEnvFlag}
	l.Settings.VisitAll(func(f *flag.Flag) { known[EnvName(f.Name)] = f.Name })
	var errs []error
	for _, variable := range environ {
		name, value, _ := strings.Cut(variable, "=")
		flagName, ok := known[name]
		switch {
		case !strings.HasPrefix(name, envPrefix) || value == "":
		case flagName == ConfigFileFlag || flagName == ExpandEnvFlag:
		case ok:
			errs = append(errs, Set(l.Settings, flagName, value, name))
		case l.checkRemoved(name, name) != nil:
			errs = append(errs, l.checkRemoved(name, name))
		case !serviceLink.MatchString(name) && l.Variables.used[name] == "":
			errs = append(errs, fmt.Errorf("%s: unknown environment variable%s", name,
				cmp.Or(Suggest(name, slices.Sorted(maps.Keys(known))), helpHint)))
		}
	}
	return errors.Join(errs...)
}

// ApplyArgs applies command-line arguments, without the program name. It returns all errors, joined.
func (l *Layers) ApplyArgs(args []string) error {
	l.nextLayer()
	var errs []error
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		name, isFlag := strings.CutPrefix(arg, "-")
		if name = strings.TrimPrefix(name, "-"); !isFlag || name == "" {
			err := fmt.Errorf("unexpected argument %q; settings are flags, such as -data-dir=./data", arg)
			return errors.Join(append(errs, err)...)
		}
		name, value, hasValue := strings.Cut(name, "=")
		flags := l.Settings
		if flags.Lookup(name) == nil {
			flags = l.Commands
		}
		f := flags.Lookup(name)
		switch {
		case f == nil:
			var names []string
			add := func(f *flag.Flag) { names = append(names, "-"+f.Name) }
			l.Settings.VisitAll(add)
			l.Commands.VisitAll(add)
			unknown := fmt.Errorf("-%s: unknown flag%s", name,
				cmp.Or(compat.FlagHint(name), Suggest("-"+name, names), suggestOtherSection("-"+name, names), helpHint))
			errs = append(errs, cmp.Or(l.checkRemoved(EnvName(name), "-"+name), unknown))
			if !hasValue && len(args) > 0 && !strings.HasPrefix(args[0], "-") {
				args = args[1:] // Skip the argument, which is probably the value of the unknown flag.
			}
			continue
		case hasValue:
		case isBool(f):
			value = "true"
		case len(args) == 0:
			errs = append(errs, fmt.Errorf("-%s: missing value; must be %s", name, Expected(f)))
			continue
		default:
			value, args = args[0], args[1:]
		}
		errs = append(errs, Set(flags, name, value, "-"+name))
	}
	return errors.Join(errs...)
}

// nextLayer must be called between two configuration sources, such as the file and the environment.
// It makes the next value of each list flag replace the list instead of extending it.
func (l *Layers) nextLayer() {
	l.Settings.VisitAll(func(f *flag.Flag) {
		if v, ok := f.Value.(*List); ok {
			v.NextLayer()
		}
	})
}

func isBool(f *flag.Flag) bool {
	b, ok := f.Value.(interface{ IsBoolFlag() bool })
	return ok && b.IsBoolFlag()
}

// EnvValue returns the value of the environment variable that corresponds to a flag, or "".
func EnvValue(environ []string, flagName string) string {
	value, _ := lookupEnv(environ, EnvName(flagName))
	return value
}

// checkRemoved returns an error if the setting with the given environment variable is in l.Removed. source is the
// name that the user wrote.
func (l *Layers) checkRemoved(envName, source string) error {
	for name, advice := range l.Removed {
		if EnvName(name) == envName {
			return fmt.Errorf("%s: this setting was removed; %s", source, advice)
		}
	}
	return nil
}

// findRemoved returns an error if a YAML node contains a removed setting. prefix is the path of the node.
func (l *Layers) findRemoved(node *yaml.Node, prefix string) error {
	for i := 0; node.Kind == yaml.MappingNode && i+1 < len(node.Content); i += 2 {
		path := prefix + node.Content[i].Value
		source := fmt.Sprintf("line %d: %s", node.Content[i].Line, path)
		err := cmp.Or(l.checkRemoved(EnvName(path), source), l.findRemoved(node.Content[i+1], path+"."))
		if err != nil {
			return err
		}
	}
	return nil
}
