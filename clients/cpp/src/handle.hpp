// The state behind a public object.
#pragma once

#include "failures.hpp"

namespace oms::detail {

/// The state that a handle points to. Throws 1503 if the handle was moved from.
template <class Pointer>
auto& state_of(const Pointer& state) {
    if (!state) fail(Code::service_not_available, "this object was moved from", "Use the new one.", {}, Kind::closed);
    return *state;
}

}  // namespace oms::detail
