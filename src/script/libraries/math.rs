//! The `math` library. Random numbers come from the call's seed, and transcendental functions from `libm`, not libc.

use super::base::charge_strings;
use crate::script::vm::{Lua, Raise, Returned, Standard};

pub(super) fn open(lua: Lua<'_>) {
    let math = lua.open(Standard::Math);
    macro_rules! from_libm {
        ($($name:ident($($at:literal),+))*) => {
            &[$((stringify!($name), |lua| lua.return_number(libm::$name($(lua.number_argument($at)?),+)))),*]
        };
    }
    lua.define(math, from_libm!(sin(1) cos(1) tan(1) asin(1) acos(1) atan(1) atan2(1, 2)));
    lua.define(math, from_libm!(sinh(1) cosh(1) tanh(1) exp(1) log(1) log10(1) pow(1, 2)));
    lua.define(math, &[("random", random), ("randomseed", randomseed)]);
    lua.guard(math, &[("min", charge_strings), ("max", charge_strings)]);
}

/// POSIX's `lrand48`, as in Redis, so a script that sets the seed gets the same numbers on both servers.
fn next_random(lua: Lua<'_>) -> i32 {
    let state = &lua.context().random_state;
    state.update(|state| state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) % (1 << 48));
    (state.get() >> 17) as i32
}

/// Reads a bound of `math.random`, which Redis converts to a C `int`.
fn bound(lua: Lua<'_>, at: i32) -> Result<f64, Raise> {
    let number = lua.number_argument(at)?;
    Ok(if lua.is_redis_8() { f64::from(lua.integer_of(number) as i32) } else { number.trunc() })
}

fn random(lua: Lua<'_>) -> Returned {
    let fraction = f64::from(next_random(lua) % i32::MAX) / f64::from(i32::MAX);
    let (low, high) = match lua.top() {
        0 => return lua.return_number(fraction),
        1 => (1.0, bound(lua, 1)?),
        2 => (bound(lua, 1)?, bound(lua, 2)?),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(lua.bad_argument(lua.top(), "interval is empty"));
    }
    lua.return_number((fraction * (high - low + 1.0)).floor() + low)
}

fn randomseed(lua: Lua<'_>) -> Returned {
    lua.context().random_state.set((lua.number_argument(1)? as i64 as u64) << 16 | 0x330e);
    Ok(0)
}
