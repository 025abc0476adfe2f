//! Builds Lua 5.1 with the changes in `c/lua.patch`.

use std::{
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The argument with which this binary builds the unchanged Lua.
const BUILD_UNPATCHED_ARG: &str = "unchanged";

fn main() -> Result<()> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    if env::args().any(|argument| argument == BUILD_UNPATCHED_ARG) {
        lua_src::Build::new()
            .out_dir(out.join(BUILD_UNPATCHED_ARG))
            .opt_level("0")
            .debug(false)
            .try_build(lua_src::Lua51)?;
        return Ok(());
    }

    let sources = out.join("sources");
    fs::create_dir_all(&sources)?;
    for file in files_in(&find_lua_source_dir(&out)?)?.into_iter().chain(files_in(Path::new("c"))?) {
        fs::write(sources.join(file.file_name().ok_or("a file has a name")?), fs::read(&file)?)?;
    }
    apply_patch(&fs::read_to_string("c/lua.patch")?, &sources)?;

    let c_files = files_in(&sources)?.into_iter().filter(|file| file.extension().is_some_and(|end| end == "c"));
    let mut build = cc::Build::new();
    // mlua calls Lua without depending on this crate. Link the whole archive: otherwise GNU ld drops the symbols that
    // only mlua needs.
    build.link_lib_modifier("+whole-archive");
    build.files(c_files).define("LUA_USE_POSIX", None).warnings(false).try_compile("lua")?;
    println!("cargo::rerun-if-changed=c");
    Ok(())
}

fn files_in(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

/// The folder with Lua's sources. The crate `lua-src` can compile them, but does not expose their path. So this builds
/// them with `-MD`, which makes the C compiler list the files that it has read.
fn find_lua_source_dir(out: &Path) -> Result<PathBuf> {
    let flags = format!("{} -MD", env::var("CFLAGS").unwrap_or_default());
    if !Command::new(env::current_exe()?).arg(BUILD_UNPATCHED_ARG).env("CFLAGS", flags).status()?.success() {
        return Err("Lua does not compile".into());
    }
    let objects = files_in(&out.join(BUILD_UNPATCHED_ARG).join("lib"))?;
    let rule = objects.iter().find(|file| file.to_string_lossy().ends_with("lapi.d"));
    // A rule of make: `object: source header …`, in which a backslash escapes blanks and line ends.
    let rule = fs::read_to_string(rule.ok_or("the C compiler does not support -MD")?)?;
    let source = rule.split_once(": ").and_then(|(_, files)| files.split_once("lapi.c"));
    let (folder, _) = source.ok_or("the C compiler has not listed its source")?;
    Ok(folder.replace("\\\n", "").replace("\\ ", " ").trim_start().into())
}

/// Applies `patch` to the files in `sources`. The head of `c/lua.patch` describes the format.
fn apply_patch(patch: &str, sources: &Path) -> Result<()> {
    for change in patch.split("\n@ ").skip(1) {
        let mut lines = change.lines();
        let file = sources.join(lines.next().ok_or("a change names its file")?);
        let side = |sign| lines.clone().filter_map(|line| line.strip_prefix(sign)).collect::<Vec<_>>().join("\n");
        let text = fs::read_to_string(&file)?;
        let old = side("- ");
        if old.is_empty() || !text.contains(&old) {
            return Err(format!("{} does not contain `{old}`", file.display()).into());
        }
        fs::write(&file, text.replace(&old, &side("+ ").replace("$0", &old)))?;
    }
    Ok(())
}
