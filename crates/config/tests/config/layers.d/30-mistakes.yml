postgresql:
  parameters:
    work_mem: 1
    maintenance_work_mem: 1XB
tags: { nofialover: true }
