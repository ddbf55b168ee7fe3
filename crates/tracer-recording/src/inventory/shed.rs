//! The workloads whose connections may be missing from the inventory, because they were past their budget.

use super::Inventory;
use tracer_api::Shedding;

impl Inventory {
    pub fn add_shedding(&mut self, shed: Shedding) {
        self.shed.extend((shed.connects > 0 || shed.accepts > 0).then(|| shed.without_pod()));
    }
}
